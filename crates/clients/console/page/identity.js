// What the current user may do, so that the page offers nothing else.

import * as api from "./api.js";

/** `isRestricted` is true once the cluster has confirmed that the user lacks the root role. */
export const identity = { isRestricted: false };

/**
 * Finds out whether the user is restricted. This costs a log entry, so it is skipped if the page
 * knows of no user. Without a quorum the answer stays unknown, and each view handles a denial.
 */
export async function identify() {
  if (!api.userName()) return;
  await api.call("auth/user/list", {}, { timeoutMs: api.SHORT_TIMEOUT_MS }).catch((error) => {
    identity.isRestricted = error.code === api.Code.PERMISSION_DENIED;
  });
}

/** Returns whether authentication is known to be off. This costs a log entry. */
export async function isAuthDisabled() {
  try {
    const { enabled } = await api.call("auth/status", {}, { timeoutMs: api.SHORT_TIMEOUT_MS });
    return !enabled;
  } catch {
    // etcd 3.4 lacks the call, and later versions deny it to a restricted user.
    return false;
  }
}
