// Conflict resolution for alerts and contacts. Shows the concurrent values of a field side by side, with their authors and times if known.

import { h, separated } from '../lib/dom.js';
import { pathLabel, valueLabel } from '../lib/conflict-values.js';
import { formatList, t } from '../lib/i18n.js';
import { formatTime } from '../lib/time.js';

/**
 * Underlines the words that do not occur in the other values.
 * @param {string} text
 * @param {string[]} others
 */
function highlightDifferences(text, others) {
  const otherWords = new Set(others.flatMap(other => other.split(/\s+/)));
  return text
    .split(/(\s+)/)
    .map(word =>
      !word.trim() || otherWords.has(word) ? word : h('mark', word),
    );
}

/**
 * Renders the notice above a text that was merged from the concurrent edits of `members`.
 * @param {string[]} members
 * @param {string[]} version The version of the record that `confirm` confirms.
 * @param {false | (() => void)} confirm
 */
export function mergedNotice(members, version, confirm) {
  return h(
    'p',
    { class: 'notice merged' },
    h(
      'span',
      h('b', t('merged.title', { members: formatList(members) })),
      ' ',
      t('merged.hint'),
    ),
    confirm &&
      // A new version replaces the button, so that a click in progress cannot apply to it.
      h(
        'button',
        { 'data-version': version.join(), onclick: confirm },
        t('merged.confirm'),
      ),
  );
}

/**
 * Renders a record's conflicts. `resolve(path, value)` writes the chosen value; without it, there are no buttons.
 * @param {Pick<Alert, 'code' | 'version' | 'writers' | 'conflict_writers'>} record
 * @param {false | ((path: string, value: unknown) => void)} resolve
 */
export function conflictsSection(record, resolve) {
  const fields = Object.entries(record.conflict_writers ?? {});
  if (!fields.length) return null;

  /**
   * @param {string} field
   * @param {Api<'ConflictingValue'>} candidate
   * @param {Api<'ConflictingValue'>[]} others
   * @param {boolean} isShown
   */
  const option = (field, { value, member, at }, others, isShown) => {
    const text = valueLabel(field, value);
    const otherTexts = others.map(other => valueLabel(field, other.value));
    const buttonLabel = t('conflicts.useLabel', {
      field: pathLabel(field),
      value: text,
    });

    return h(
      'div',
      { class: 'value' },
      h(
        'p',
        h(
          'bdi',
          value === null
            ? h('i', text)
            : highlightDifferences(text, otherTexts),
        ),
      ),
      resolve &&
        h(
          'button',
          {
            'aria-label': buttonLabel,
            'data-version': record.version.join(),
            onclick: () => resolve(field, value),
          },
          t('conflicts.use'),
        ),
      h(
        'small',
        separated(
          ' · ',
          member && separated(', ', member, at && formatTime(at)),
          isShown && t('conflicts.current'),
        ),
      ),
    );
  };

  const hint = resolve
    ? t('conflicts.chooseHint')
    : t('conflicts.readOnlyHint', { members: formatList(record.writers) });

  return h(
    'section',
    {
      class: 'conflicts',
      'aria-label': `${t('conflicts.label')}: ${record.code}`,
    },
    h(
      'h2',
      t('conflicts.title', { count: fields.length }),
      h('small', ' ', hint),
    ),
    fields.map(([field, values]) =>
      h(
        'div',
        { class: 'conflict' },
        h('h3', pathLabel(field)),
        h(
          'div',
          { class: 'values' },
          values.map((item, index) =>
            option(
              field,
              item,
              values.filter(other => other !== item),
              index === 0,
            ),
          ),
        ),
      ),
    ),
  );
}
