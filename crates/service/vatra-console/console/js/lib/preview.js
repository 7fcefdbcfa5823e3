// Dry runs: asks the node what a write would do while the user fills in its form.

import { NetworkError } from './api.js';
import { isSame } from './draft.js';

const DEBOUNCE_MS = 250;
/** Delay before a request is repeated because the node has not responded. */
const RETRY_MS = 2000;

/**
 * Creates a preview. It has either a `result` or an `error`, which always belong to the latest input, or neither while
 * it waits for the node.
 * @template Input, Result
 * @param {(input: Input) => Promise<Result>} ask
 * @param {() => void} onAnswer
 */
export function livePreview(ask, onAnswer) {
  /** @type {Input | null} */
  let latest = null;
  let timer = 0;

  /** @param {Input} input */
  async function run(input) {
    const answer = await ask(input).then(
      result => ({ result, error: null }),
      error => ({ result: null, error }),
    );
    if (input !== latest) return;

    Object.assign(preview, answer);
    if (answer.error instanceof NetworkError)
      timer = setTimeout(run, RETRY_MS, input);
    onAnswer();
  }

  const preview = {
    result: /** @type {Result | null} */ (null),
    error: /** @type {unknown} */ (null),
    /**
     * Sets the input, unless it is unchanged. Null ends the preview.
     * @param {Input | null} input
     */
    update(input) {
      if (isSame(input, latest)) return;

      latest = structuredClone(input);
      preview.result = null;
      preview.error = null;

      clearTimeout(timer);
      if (latest) timer = setTimeout(run, DEBOUNCE_MS, latest);
    },
  };

  return preview;
}
