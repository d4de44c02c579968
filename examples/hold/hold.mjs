// A lock for a Node service, through `quorlock hold`. Needs Node.js 26. docs/reference/tool/recipes.md shows its use.

import { spawn } from "node:child_process";
import { createInterface } from "node:readline";

// Calls `work` with the fencing token, and an AbortSignal that fires when the work must stop.
export async function withLock(name, work) {
  const hold = spawn("quorlock", ["hold", name], { stdio: ["pipe", "pipe", "inherit"] });
  const ended = new Promise((resolve) => hold.on("close", (code, signal) => resolve(code ?? signal)).on("error", resolve));
  const lines = createInterface({ input: hold.stdout })[Symbol.asyncIterator]();
  const first = await lines.next();
  if (first.done) throw new Error(`${name} was not locked: ${await ended}`);
  const lost = new AbortController();
  lines.next().then(() => lost.abort());
  let result, status;
  try {
    result = await work(JSON.parse(first.value).fencing_token, lost.signal);
  } finally {
    hold.stdin.end();
    status = await ended;
  }
  // Not reached if the work has thrown. The exit code decides, because a normal release also aborts `lost`.
  if (status !== 0) throw new Error(`the lease of ${name} was lost: ${status}`);
  return result;
}
