// Rate limiting for requests that follow a stream of events.

/** The longest pause between two runs. */
const PAUSE_MAX_MS = 15000;

/** @param {number} milliseconds */
export const sleep = milliseconds =>
  new Promise(resolve => {
    setTimeout(resolve, milliseconds);
  });

/**
 * Returns a function that requests a run of `task`. Runs never overlap, and all requests during a run or a pause cause
 * one more run. A run starts `delayMs` after its first request at the earliest. The pause after it is `pauseMs`, or
 * `factor` times its duration if that is longer, which limits the load on a busy node.
 * @param {() => Promise<unknown>} task
 * @param {{ delayMs?: number, pauseMs: number, factor: number }} limits
 */
export function throttled(task, { delayMs = 0, pauseMs, factor }) {
  let isScheduled = false;
  let isRequested = false;
  let readyAt = 0;

  async function run() {
    const startedAt = performance.now();
    isRequested = false;

    try {
      await task();
    } finally {
      const endedAt = performance.now();
      const pause = Math.max(pauseMs, (endedAt - startedAt) * factor);
      readyAt = endedAt + Math.min(PAUSE_MAX_MS, pause);

      isScheduled = false;
      if (isRequested) request();
    }
  }

  function request() {
    isRequested = true;
    if (isScheduled) return;
    isScheduled = true;
    setTimeout(run, Math.max(delayMs, readyAt - performance.now()));
  }

  return request;
}
