// Renders the Markdown subset of alert text: paragraphs, headings, lists, code and bold text. Line breaks are kept,
// because people paste one indicator per line. Links, images and HTML stay plain text, as they may be malicious.

import { h, inlineCode } from './dom.js';

/** Larger numbers are not list markers, so that a line can start with a year. */
const LIST_ITEM = /^(?:[-*]|(\d{1,3})[.)]) +(.*)/s;
const HEADING = /^#{1,6} +(.+)/s;
const FENCE = /^```[\w-]*\s*$/;
/** Bold text is delimited like a word, so that the asterisks of a glob pattern are kept. */
const BOLD = /(?<=^|\s)\*\*([\p{L}\p{N}][^*]*)\*\*(?=$|[\s.,:;!?])/u;

/**
 * A block of text. Each line of a list is an item; the items of a `numbered` list have their `number`.
 * @typedef {object} Block
 * @property {'paragraph' | 'heading' | 'bullets' | 'numbered' | 'code'} kind
 * @property {{ text: string, number?: number }[]} lines
 */

/**
 * Splits `text` into blocks. An unclosed code block extends to the end of the text.
 * @param {string} text
 */
export function parseBlocks(text) {
  /** @type {Block[]} */
  const blocks = [];
  /** @type {Block | undefined} */
  let open;
  for (const line of text.split(/\r\n?|\n/)) {
    const isCode = open?.kind === 'code';
    if (FENCE.test(line)) {
      open = isCode ? undefined : { kind: 'code', lines: [] };
      if (open) blocks.push(open);
    } else if (isCode) {
      open?.lines.push({ text: line });
    } else if (line.trim() === '') {
      open = undefined;
    } else {
      const item = LIST_ITEM.exec(line);
      const heading = HEADING.exec(line);

      /** @type {Block['kind']} */
      let kind = 'paragraph';
      if (item) {
        kind = item[1] ? 'numbered' : 'bullets';
      } else if (heading) {
        kind = 'heading';
      }

      if (open?.kind !== kind) {
        open = { kind, lines: [] };
        blocks.push(open);
      }

      open.lines.push({
        text: item?.[2] ?? heading?.[1] ?? line,
        ...(item?.[1] && { number: Number(item[1]) }),
      });
    }
  }

  return blocks;
}

/** @param {string} text */
const bold = text =>
  text.split(BOLD).map((part, index) => (index % 2 ? h('b', part) : part));

/** @param {string} line */
const inline = line => inlineCode(line, bold);

/** @param {Block} block */
function render({ kind, lines }) {
  if (kind === 'code') {
    return h('pre', h('code', lines.map(line => line.text).join('\n')));
  }
  if (kind === 'bullets' || kind === 'numbered') {
    // Items keep their numbers, because people refer to steps by number.
    const items = lines.map(({ text, number }) =>
      h('li', { value: number }, inline(text)),
    );
    return h(kind === 'bullets' ? 'ul' : 'ol', items);
  }

  const content = lines.map(({ text }, index) => [
    index > 0 && h('br'),
    inline(text),
  ]);

  // An author's headings are not part of the page's outline.
  return h('p', kind === 'heading' ? h('b', content) : content);
}

/**
 * Renders `text` as a list of elements.
 * @param {string} text
 */
export const markdown = text => parseBlocks(text).map(render);
