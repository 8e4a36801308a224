// The versions of a key, and the difference between any two.

import * as api from "./api.js";
import { difference } from "./difference.js";
import { button, changeButton, empty, failure, field, fill, h, load } from "./dom.js";
import { plural } from "./format.js";
import { findDeletions, versionBefore } from "./keys/versions.js";

const VERSIONS_PER_PAGE = 20;
const COMPACTED = "Older versions have been compacted.";

/**
 * `newest` has its value. `mayChange` resolves to whether the user may restore a version, which
 * `onRestore` is called with.
 */
export async function historyView(newest, mayChange, onRestore) {
  const history = new History(newest);
  const body = h("div.fill");
  const footer = h("div.footer.spread");
  const read = (select) => history.read(select.selectedIndex);
  const compare = async () => {
    await load(body, async () => difference((await read(from)).value, (await read(to)).value));
    body.querySelector("del, ins")?.scrollIntoView({ block: "center" });
  };
  const from = h("select", { onchange: compare });
  const to = h("select", { onchange: compare });

  const showVersions = () => {
    const { versions, end } = history;
    for (const select of [from, to]) select.append(...versions.slice(select.length).map(option));
    const more = () => {
      from.focus();
      load(fill(footer, "Loading…"), () => history.loadOlder().then(showVersions));
    };
    return [h("span", plural(versions.length, "version")), end ?? button("Load older", more)];
  };
  await history.loadOlder();
  fill(footer, showVersions());
  if (history.versions.length === 1) {
    return [fill(body, empty("There is no earlier version.")), footer];
  }

  from.selectedIndex = 1;
  compare();
  const restore = () => read(from).then(onRestore, (error) => fill(body, failure(error)));
  const toolbar = h("div.toolbar", field("From", from), field("To", to));
  const offer = () => toolbar.append(changeButton("Restore “From”", restore));
  mayChange.then((isAllowed) => isAllowed && offer());
  return [toolbar, body, footer];
}

function option({ version, mod_revision, deletedAt }) {
  const end = deletedAt && `, deleted at ${deletedAt}`;
  return h("option", `Version ${version}, revision ${mod_revision}`, end);
}

class History {
  /** Why there are no older versions, once that is known. */
  end;
  #deletions;

  constructor(newest) {
    /** The loaded versions, newest first. */
    this.versions = [newest];
  }

  /** Returns a loaded version with its value. */
  async read(at) {
    const version = this.versions[at];
    if (at === 0) return version;
    return api.get(version.key, { revision: version.readAt });
  }

  /** Loads a page. The costly search for deletions starts only if the page would be empty. */
  async loadOlder() {
    for (let loaded = 0; loaded < VERSIONS_PER_PAGE && !this.end; loaded++) {
      const { key, mod_revision } = this.versions.at(-1);
      let older = await versionBefore(key, mod_revision, { keys_only: true });
      if (!older && loaded > 0 && !this.#deletions) return;
      older ??= await this.#deletedBefore(key, mod_revision);

      if (older === "compacted") this.end = COMPACTED;
      else if (older) this.versions.push(older);
      else this.end = `Created at revision ${mod_revision}.`;
    }
  }

  async #deletedBefore(key, revision) {
    this.#deletions ??= await findDeletions(key, revision);
    const deletedAt = this.#deletions.findLast((each) => BigInt(each) < BigInt(revision));
    if (!deletedAt) return undefined;

    const last = await versionBefore(key, deletedAt, { keys_only: true });
    return typeof last === "object" ? { ...last, deletedAt } : last;
  }
}
