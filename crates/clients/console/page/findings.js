// The findings of `etcdctl diagnose` for what the page has observed, with their next steps.

import * as api from "./api.js";
import { visible } from "./bytes.js";
import { badge, card, empty, h, words } from "./dom.js";

/**
 * @typedef {{ command: string, note: string }} Step
 * @typedef {{ kind: string, severity: keyof typeof SEVERITIES, what: string, why: string[],
 *   fix: Step[], affects_health: boolean }} Finding
 */

const SEVERITIES = {
  critical: ["Critical", "bad"],
  warning: ["Warning", "warn"],
  advice: ["Advice", "plain"],
};

const NO_BACKUPS = "No continuous backup was found, so schedule snapshots. The other checks pass.";
const SCOPE = " also checks certificates, clocks, values, growth, clients and all disks.";

/**
 * @param {Finding[] | undefined} findings
 * @param {boolean} hasBackups Whether a member is known to make continuous backups.
 */
export function findingsCard(findings, hasBackups) {
  const command = h("code", words(api.command("diagnose")));
  if (!findings) {
    return card("Findings", empty("The page cannot check the cluster. Run ", command, "."));
  }
  // A diagnosis lists causes before effects, but a lost quorum must be visible without scrolling.
  const rank = (/** @type {Finding} */ { kind }) => (kind === "quorum-lost" ? 0 : 1);
  const sorted = [...findings].sort((a, b) => rank(a) - rank(b));
  const list = findings.length
    ? h("ol.findings", sorted.map(item))
    : empty(hasBackups ? "No problems were found." : NO_BACKUPS);
  return card("Findings", list, h("div.footer", command, SCOPE));
}

/** @param {Finding} finding */
function item({ severity, what, why, fix }) {
  const [name, tone] = SEVERITIES[severity];
  const reasons = why.map((text) => h("p.reason", visible(text)));
  return h(
    "li",
    h("h3", badge(name, tone), " ", visible(what)),
    reasons,
    fix.length > 0 && h("ol.steps", { "aria-label": "Next steps" }, fix.map(step)),
  );
}

/** @param {Step} step */
function step({ command, note }) {
  return h("li", command && [h("code", words(visible(command))), " "], visible(note));
}
