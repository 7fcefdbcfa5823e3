// The board's toolbar: views, filters and the link to the publish form.

import { exercises, nameOf, readOnlyReason } from '../lib/state.js';
import { h, kbd, patch } from '../lib/dom.js';
import { VALUE_LABELS } from '../lib/fields.js';
import {
  PLACES,
  filterCount,
  filterOptions,
  filters,
  isSearching,
} from './filters.js';
import { formatNumber, label, t } from '../lib/i18n.js';

const VIEWS = [
  ['', t('board.viewActive')],
  ['feeds', t('board.viewFeeds')],
  ['ended', t('board.viewEnded')],
];

/** @type {[name: FilterName, caption: string, labelOf: (value: string) => string][]} */
const MENUS = [
  ['show', t('filter.response'), value => label('responseFilter', value)],
  [
    'severity',
    t('field.severity'),
    value => t('filter.atLeast', { severity: label('severity', value) }),
  ],
  ['kind', t('field.kind'), VALUE_LABELS.kind],
  ['tlp', t('field.tlp'), VALUE_LABELS.tlp],
  ['status', t('field.status'), VALUE_LABELS.status],
  ['since', t('filter.changed'), value => label('period', value)],
  ['sector', t('filter.sector'), VALUE_LABELS.sectors],
  ['owner', t('field.owner'), nameOf],
  ['realm', t('field.exercise'), () => t('filter.exercisesOnly')],
];

/**
 * Creates the toolbar. `render()` updates it in place, so that an open menu stays open.
 * @param {HTMLElement} arrivals
 * @param {() => void} onChange Runs after a filter has changed.
 * @param {(view: string) => void} onReset Opens a view without filters.
 */
export function boardToolbar(arrivals, onChange, onReset) {
  const options = filterOptions();
  const views = VIEWS.map(([view, name]) =>
    h('button', { 'data-view': view, onclick: () => onReset(view) }, name),
  );

  const menus = MENUS.map(([name, caption, labelOf]) =>
    h(
      'select',
      {
        name,
        'aria-label': caption,
        onchange: event => {
          filters[name] = event.target.value;
          onChange();
        },
      },
      h('option', { value: '' }, caption),
      options[name].map(value => h('option', { value }, labelOf(value))),
    ),
  );

  const place = h('input', {
    name: 'place',
    size: 16,
    pattern: PLACES,
    placeholder: t('filter.place'),
    'aria-label': t('filter.place'),
    onchange: event => {
      event.target.value = event.target.value.toUpperCase().replaceAll(' ', '');
      if (!event.target.reportValidity()) return;

      filters.place = event.target.value;
      onChange();
    },
  });

  const reset = h(
    'button',
    { class: 'quiet', onclick: () => onReset(filters.view) },
    t('board.clearFilters'),
  );
  const row = h(
    'div',
    {
      class: 'toolbar filters',
      role: 'group',
      'aria-label': t('filter.label'),
    },
    menus,
    place,
    reset,
  );

  // Only a narrow screen shows this button.
  const toggle = h('button', {
    class: 'quiet toggle',
    'aria-expanded': 'false',
    onclick: () =>
      toggle.setAttribute(
        'aria-expanded',
        String(row.classList.toggle('open')),
      ),
  });

  const publish = h(
    'a',
    { class: 'button', href: '#/publish' },
    t('form.publish'),
    kbd('p'),
  );

  return {
    element: h(
      'div',
      h(
        'div',
        { class: 'toolbar' },
        views,
        toggle,
        h('span', { class: 'grow' }),
        arrivals,
        publish,
      ),
      row,
    ),
    render() {
      for (const button of views) {
        button.setAttribute(
          'aria-pressed',
          String(!isSearching() && button.dataset.view === filters.view),
        );
      }

      for (const [index, [name]] of MENUS.entries()) {
        const menu = menus[index];
        if (menu.value !== filters[name]) menu.value = filters[name];
        menu.classList.toggle('set', filters[name] !== '');
        menu.hidden = name === 'realm' && !filters.realm && !exercises().length;
      }

      patch(
        toggle,
        t('filter.label'),
        filterCount() > 0 && h('i', formatNumber(filterCount())),
      );
      if (document.activeElement !== place) place.value = filters.place;
      reset.hidden = filterCount() === 0;
      publish.hidden = readOnlyReason() !== null;
    },
  };
}
