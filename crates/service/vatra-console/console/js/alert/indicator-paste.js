// The indicator field of the publish form. The node extracts values from pasted text, and the user confirms them.

import { h, patch, setChildren, srOnly } from '../lib/dom.js';
import { fetchAll, messageOf, request } from '../lib/api.js';
import { errorLine } from '../lib/dialog.js';
import { blockingBans, confirmPaste, reviewRows } from './draft.js';
import { formatList, label, t } from '../lib/i18n.js';
import { tlpText } from '../lib/icons.js';
import { defangedValue, reasonText } from './indicators.js';
import { pagedTable } from '../lib/paged-table.js';

/**
 * Creates the field, which edits `draft` and then calls `onChange`. Call `refresh` when the restrictions change.
 * @param {Draft} draft
 * @param {() => void} onChange
 */
export function indicatorField(draft, onChange) {
  let latestRequest = 0;
  const problem = errorLine();
  const review = h('div', { class: 'review' });
  const summary = h('p', { role: 'status' });
  const previewButton = h(
    'button',
    { type: 'button', onclick: extract },
    t('paste.preview'),
  );

  const input = h(
    'textarea',
    {
      name: 'pasted',
      rows: 3,
      'aria-label': t('field.indicators'),
      placeholder: t('paste.placeholder'),
      spellcheck: 'false',
      oninput: event => {
        draft.pasted = input.value;
        changed();

        if (
          event instanceof InputEvent &&
          event.inputType === 'insertFromPaste'
        ) {
          extract();
        }
      },
    },
    draft.pasted,
  );

  const added = pagedTable(
    t('paste.confirmed'),
    [
      t('indicators.type'),
      t('indicators.value'),
      t('indicators.usage'),
      srOnly(t('indicators.actions')),
    ],
    /** @param {ConfirmedIndicator} item */
    item => {
      const onclick = () => {
        draft.indicators = draft.indicators.filter(
          other => other.value !== item.value,
        );
        renderAdded();
        onChange();
      };

      const action = t('paste.remove');
      const value = defangedValue(item);

      return [
        item.type,
        h('code', value),
        usageOf(item),
        h(
          'button',
          {
            type: 'button',
            class: 'quiet',
            'aria-label': `${action}: ${value}`,
            onclick,
          },
          action,
        ),
      ];
    },
  );

  /** @param {ConfirmedIndicator} item */
  function usageOf(item) {
    if (!item.to_ids) return label('usage', 'context');

    const bans = blockingBans(draft).map(rule => label('handling', rule));
    return bans.length
      ? t('paste.notBlocked', { rules: formatList(bans) })
      : label('usage', 'detection');
  }

  function renderAdded() {
    added.setItems(draft.indicators);
    patch(
      summary,
      draft.indicators.length > 0 &&
        h('b', t('paste.added', { count: draft.indicators.length })),
    );
  }

  /** Discards the preview, which no longer matches the text. */
  function changed() {
    latestRequest += 1;
    setChildren(review);
    setChildren(problem);
    previewButton.hidden = !draft.pasted.trim();
    onChange();
  }

  function clearText() {
    draft.pasted = '';
    input.value = '';
    changed();
    renderAdded();
    input.focus();
  }

  async function extract() {
    latestRequest += 1;
    const ticket = latestRequest;
    setChildren(problem);

    try {
      const [{ data }, existing] = await Promise.all([
        request('POST', '/indicators/extract', {
          body: { text: draft.pasted },
        }),
        draft.id
          ? fetchAll('/alerts/{id}/indicators', {
              id: draft.id,
              query: { limit: 1000 },
            })
          : [],
      ]);

      if (ticket === latestRequest) {
        showPreview(
          data,
          reviewRows(data.indicators, [...existing, ...draft.indicators]),
        );
      }
    } catch (error) {
      if (ticket === latestRequest) setChildren(problem, messageOf(error));
    }
  }

  /**
   * @param {Api<'ExtractionResult'>} result
   * @param {ReviewRow[]} rows
   */
  function showPreview({ rejected, vulnerabilities, tlp }, rows) {
    const relabel = h('input', { type: 'checkbox' });
    const cves = vulnerabilities.map(id => ({ id, isSelected: true }));

    const onConfirm = () => {
      confirmPaste(
        draft,
        rows,
        cves.flatMap(cve => (cve.isSelected ? cve.id : [])),
        relabel.checked ? 'clear' : tlp,
      );
      clearText();
    };

    const confirm = h('button', {
      type: 'button',
      class: 'primary',
      onclick: onConfirm,
    });

    const renderConfirm = () => {
      const count = [...rows, ...cves].filter(row => row.isSelected).length;
      confirm.textContent = t('paste.confirm', { count });
      confirm.disabled = count === 0;
    };

    /**
     * @template {string} Flag
     * @param {Record<Flag, boolean>} row
     * @param {Flag} flag
     * @param {string} name
     */
    const checkbox = (row, flag, name) =>
      h('input', {
        type: 'checkbox',
        checked: row[flag],
        'aria-label': name,
        onchange: event => {
          row[flag] = event.target.checked;
          renderConfirm();
        },
      });

    const found = pagedTable(
      t('paste.found'),
      [
        t('paste.add'),
        t('indicators.type'),
        t('indicators.value'),
        t('paste.source'),
        label('usage', 'context'),
      ],
      /** @param {ReviewRow} row */
      row => {
        const value = defangedValue(row);
        return [
          !row.isKnown &&
            checkbox(row, 'isSelected', t('paste.addValue', { value })),
          row.type,
          [
            h('code', value),
            row.warning &&
              h(
                'small',
                { class: 'warning' },
                t('paste.warning', { warning: reasonText(row.warning) }),
              ),
            row.isKnown && h('small', t('paste.known')),
          ],
          h('small', t('paste.line', { line: row.line, text: row.text })),
          !row.isKnown &&
            Object.assign(
              checkbox(row, 'isContext', t('paste.contextValue', { value })),
              { disabled: row.isBanned },
            ),
        ];
      },
    );

    const invalid = pagedTable(
      t('paste.rejected'),
      [t('paste.rejected'), t('common.reason')],
      /** @param {Api<'RejectedIndicator'>} item */
      ({ line, text, reason }) => [
        t('paste.line', { line, text }),
        h('span', { class: 'warning' }, reasonText(reason)),
      ],
    );

    found.setItems(rows);
    invalid.setItems(rejected);
    renderConfirm();

    const hadFocus = document.activeElement === previewButton;
    previewButton.hidden = true;

    setChildren(
      review,
      h(
        'p',
        { role: 'status' },
        rows.length ? t('paste.hint') : t('paste.nothing'),
      ),
      tlp &&
        tlp !== 'clear' &&
        h(
          'div',
          { class: 'notice' },
          h('p', t('paste.labelled', { label: tlpText(tlp) })),
          h('label', { class: 'check' }, relabel, t('paste.relabel')),
        ),
      found.element,
      invalid.element,
      cves.length > 0 &&
        h(
          'div',
          { class: 'checkboxes' },
          cves.map(cve =>
            h('label', checkbox(cve, 'isSelected', cve.id), cve.id),
          ),
        ),
      h(
        'p',
        { class: 'actions' },
        confirm,
        h('button', { type: 'button', onclick: clearText }, t('paste.discard')),
      ),
    );

    // A stray key press must not relabel the text.
    const inputs = [...review.querySelectorAll('input')];
    if (hadFocus) inputs.find(input => input !== relabel)?.focus();
  }

  previewButton.hidden = !draft.pasted.trim();
  renderAdded();

  const element = h(
    'div',
    { class: 'line', 'data-field': 'indicators' },
    h('span', t('field.indicators')),
    h(
      'div',
      { class: 'paste' },
      input,
      previewButton,
      problem,
      review,
      summary,
      added.element,
    ),
  );

  return { element, refresh: renderAdded };
}
