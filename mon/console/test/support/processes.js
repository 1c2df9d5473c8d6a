// Child processes, and waits with deadlines.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, openSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { setTimeout } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";

export const LIMIT_MILLIS = 60_000;
export const ROOT = fileURLToPath(new URL("../../../..", import.meta.url));
/** The directory for screenshots and logs. */
export const OUTPUT = join(ROOT, "target/console");

mkdirSync(OUTPUT, { recursive: true });
process.env.PATH = `${resolve(ROOT, process.env.PANDO_PROGRAMS ?? "target/debug")}:${process.env.PATH}`;
delete process.env.PANDO_CREDENTIAL;

/** Repeats a check until it throws nothing, and returns its result. */
export async function eventually(check, limitMillis = LIMIT_MILLIS) {
  const deadline = Date.now() + limitMillis;
  for (;;) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
    await setTimeout(200);
  }
}

/** A temporary directory, and the shell commands that run in it. */
export class Sandbox {
  dir = mkdtempSync(join(tmpdir(), "pando-console-"));
  env = { ...process.env };
  children = new Map();

  /** Runs a command to its end, and returns its output. */
  async run(line) {
    const options = { cwd: this.dir, env: this.env, timeout: LIMIT_MILLIS, maxBuffer: 64 << 20 };
    return (await promisify(execFile)("bash", ["-eo", "pipefail", "-c", line], options)).stdout;
  }

  /** Returns the objects that a command of `pando` prints. */
  async json(line) {
    return (await this.run(`pando --json ${line}`))
      .split("\n")
      .filter(Boolean)
      .map((text) => JSON.parse(text));
  }

  start(name, line) {
    const log = openSync(join(OUTPUT, `${name}.log`), "w");
    const options = { cwd: this.dir, env: this.env, stdio: ["ignore", log, log], detached: true };
    this.children.set(name, spawn("bash", ["-c", line], options));
  }

  signal(name, signal) {
    process.kill(-this.children.get(name).pid, signal);
  }

  async kill(name) {
    const child = this.children.get(name);
    if (child.exitCode !== null || child.signalCode !== null) return;
    this.signal(name, "SIGKILL");
    await once(child, "exit", { signal: AbortSignal.timeout(LIMIT_MILLIS) });
  }

  async close() {
    await Promise.all([...this.children.keys()].map((name) => this.kill(name)));
    await this.run(`for dir in "$PWD"/*; do umount --lazy "$dir" || true; done`);
    await this.run(`rm -r --one-file-system "$PWD"`);
  }
}
