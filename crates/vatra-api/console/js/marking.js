// TLP markings on output that leaves the console: printed pages, desktop notifications and the title of the tab.

import { h, patch } from './dom.js';
import { TLP_LEVELS } from './enums.js';
import { t } from './i18n.js';
import { tlpBadge } from './icons.js';
import { textOf } from './language.js';

/**
 * Returns true for a record that is sealed, or labelled stricter than TLP:GREEN.
 * @param {Pick<Alert, 'tlp' | 'audience'>} record
 */
export const isRestricted = ({ tlp, audience }) => Boolean(audience) || !['clear', 'green'].includes(tlp);

/**
 * Returns the text that identifies an alert outside the page. Browser histories, lock screens and notification centres
 * keep this text after sign-out, so a restricted alert is identified only by its code.
 * @param {Alert} alert
 */
export const externalTitle = alert =>
  isRestricted(alert) ? t('alert.restrictedTitle', { code: alert.code }) : textOf(alert).title;

/**
 * Keeps a header and a footer in `main` that are printed on every page. They show the strictest `data-label` attribute
 * in `main`, or TLP:GREEN if there is none. Every element that shows a record's content must have this attribute, or
 * be inside an element that has it.
 * @param {HTMLElement} main
 */
export function markPrintedPages(main) {
  const [header, footer] = ['head', 'tail'].map(side => h('p', { class: `marking ${side}`, 'aria-hidden': 'true' }));
  function update() {
    const tlp = TLP_LEVELS.findLast(level => main.querySelector(`[data-label="${level}"]`)) ?? 'green';
    for (const marking of [header, footer]) patch(marking, tlpBadge(tlp));
    if (!header.isConnected) main.prepend(header);
    if (!footer.isConnected) main.append(footer);
  }
  new MutationObserver(update).observe(main, { childList: true, subtree: true, attributeFilter: ['data-label'] });
}
