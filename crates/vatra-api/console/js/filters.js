// The board's filters and toolbar.

import { isUnacknowledged, members, nameOf, readOnlyReason } from './state.js';
import { h, kbd, patch } from './dom.js';
import { SECTORS } from './enums.js';
import { formatNumber, label, t } from './i18n.js';

/**
 * @template {keyof Api<'ResponseView'>} Field
 * @param {Field} field
 * @param {Api<'ResponseView'>[Field]} value
 * @returns {(alert: Alert) => boolean}
 */
const anyResponse = (field, value) => alert =>
  Object.values(alert.responses).some(response => response[field] === value);
/** @type {Record<string, [name: string, test: (alert: Alert) => boolean]>} */
const QUICK_FILTERS = {
  all: [t('filter.all'), () => true],
  unacknowledged: [t('filter.unacknowledged'), isUnacknowledged],
  affected: [t('filter.affected'), anyResponse('assessment', 'affected')],
  assistance: [t('filter.assistance'), anyResponse('assistance', 'requested')],
  conflicts: [t('filter.conflicts'), alert => Object.keys(alert.conflicts).length > 0 || alert.cancel_disputed],
};
const DEFAULTS = { quick: 'all', sector: '', owner: '', text: '' };

/** The active filters. They are kept here so that they survive a visit to another view. */
export const filters = { ...DEFAULTS };
export const isFiltered = () =>
  Object.entries(DEFAULTS).some(([name, value]) => filters[/** @type {keyof typeof DEFAULTS} */ (name)] !== value);
export const clearFilters = () => Object.assign(filters, DEFAULTS);

/**
 * Opens the board with the results for `text`.
 * @param {string} text
 */
export function searchBoard(text) {
  Object.assign(filters, DEFAULTS, { text });
  location.hash = '#/board';
}

/**
 * Applies the toolbar's filters. The node matches the search text.
 * @param {Alert} alert
 */
export function matches(alert) {
  if (!QUICK_FILTERS[filters.quick][1](alert)) return false;
  if (filters.sector && !alert.sectors.some(sector => sector === filters.sector)) return false;
  return !filters.owner || alert.owner === filters.owner;
}

/**
 * Creates the toolbar. `render(alerts)` updates counts and options in place, so that an open menu stays open.
 * @param {HTMLElement} arrivals
 * @param {() => void} onChange
 */
export function toolbar(arrivals, onChange) {
  /**
   * @param {keyof typeof DEFAULTS} field
   * @param {string} value
   */
  const setFilter = (field, value) => {
    filters[field] = value;
    onChange();
  };
  const quick = Object.entries(QUICK_FILTERS).map(([id, [name, test]]) => {
    const count = h('i');
    return { id, test, count, button: h('button', { onclick: () => setFilter('quick', id) }, name, count) };
  });
  /**
   * @param {keyof typeof DEFAULTS} field
   * @param {string} caption
   */
  const select = (field, caption) => {
    const element = h('select', { 'aria-label': caption, onchange: () => setFilter(field, element.value) });
    return {
      element,
      /**
       * @param {[value: string, isPresent: boolean][]} options
       * @param {(value: string) => string} labelOf
       */
      render(options, labelOf) {
        const shown = options.filter(([value, isPresent]) => isPresent || filters[field] === value);
        patch(
          element,
          h('option', { value: '' }, caption),
          shown.map(([value]) => h('option', { value }, labelOf(value))),
        );
        element.value = filters[field];
      },
    };
  };
  const sector = select('sector', t('filter.allSectors'));
  const owner = select('owner', t('filter.allPublishers'));
  const publish = h('a', { class: 'button', href: '#/publish' }, t('form.publish'), kbd('p'));

  return {
    element: h(
      'div',
      { class: 'toolbar', role: 'group', 'aria-label': t('filter.label') },
      quick.map(({ button }) => button),
      sector.element,
      owner.element,
      h('span', { class: 'grow' }),
      arrivals,
      publish,
    ),
    /** @param {Alert[]} alerts */
    render(alerts) {
      for (const { id, test, count, button } of quick) {
        const number = alerts.filter(alert => !alert.exercise && test(alert)).length;
        count.textContent = formatNumber(number);
        button.hidden = number === 0 && filters.quick !== id && id !== 'all';
        button.setAttribute('aria-pressed', String(filters.quick === id));
      }
      const sectors = new Set(alerts.flatMap(alert => alert.sectors));
      const owners = new Set(alerts.map(alert => alert.owner));
      sector.render(
        SECTORS.map(item => [item, sectors.has(item)]),
        value => label('sector', value),
      );
      owner.render(
        members().map(item => [item, owners.has(item)]),
        nameOf,
      );
      publish.hidden = readOnlyReason() !== null;
    },
  };
}
