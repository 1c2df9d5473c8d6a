// Main step of the action, which opens the workspace.
import { randomUUID } from "node:crypto";
import { appendFileSync, existsSync, mkdirSync, realpathSync, rmSync } from "node:fs";
import { join, resolve } from "node:path";
import { readInput, runProgram, runStep } from "./runner.mjs";

const { GITHUB_ENV = "", GITHUB_HEAD_REF, GITHUB_REF = "", GITHUB_STATE = "", GITHUB_WORKSPACE = "" } = process.env;
const { PANDO_STEP_OF = "" } = process.env;

/**
 * Returns the arguments of `pando workspace open` that choose the base.
 * @param {string} bases
 * @returns {string[]}
 */
function chooseBase(bases) {
  if (GITHUB_REF === `refs/heads/${readInput("default-branch")}`) return [`${bases}/main`];
  const branch = GITHUB_HEAD_REF || GITHUB_REF.replace(/^refs\/heads\//, "");
  return [`${bases}/branches`, `--branch=${branch}`, `--fallback=${bases}/main`];
}

runStep(() => {
  const bases = readInput("bases");
  if (!bases.startsWith("/")) throw new Error("set the input `bases` to a cluster directory, such as /ci/app");
  const tree = resolve(GITHUB_WORKSPACE, readInput("path"));
  // The runner inspects $GITHUB_WORKSPACE before any step, so the dead mount of a killed job would fail all later jobs.
  if (join(GITHUB_WORKSPACE, "/").startsWith(join(tree, "/"))) {
    throw new Error("the input `path` must not cover $GITHUB_WORKSPACE: use a subdirectory, such as src");
  }

  // A killed job leaves its workspace behind.
  runProgram("pando", "workspace", "close", "--force", tree);
  mkdirSync(tree, { recursive: true });
  const job = randomUUID();
  appendFileSync(GITHUB_STATE, `tree=${tree}\njob=${job}\n`);
  runProgram("pando", "workspace", "open", `--job=${job}`, "--best-effort", ...chooseBase(bases), `--at=${tree}`);
  // The close finds the processes of later steps by this variable.
  appendFileSync(GITHUB_ENV, `PANDO_STEP_OF=${PANDO_STEP_OF}:${realpathSync(tree)}\n`);

  if (!existsSync(join(tree, ".git"))) return;
  rmSync(join(tree, ".git/index.lock"), { force: true });
  // The index records each file's owner. If that differs on this runner, a checkout would rewrite all files.
  runProgram("git", "-C", tree, "update-index", "-q", "--unmerged", "--refresh");
});
