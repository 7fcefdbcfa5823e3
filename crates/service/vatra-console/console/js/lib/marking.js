// TLP markings on output that leaves the console: printed pages, desktop notifications and the title of the tab.

import { h, patch } from './dom.js';
import { TLP_LEVELS } from './enums.js';
import { label, t } from './i18n.js';
import { handlingBadges, isRestricted, tlpBadge, tlpText } from './icons.js';

/**
 * Returns the text that identifies an alert outside the page. Browser histories, lock screens and notification centres
 * keep this text after sign-out, so a restricted alert is identified only by its code.
 * @param {Labelled & { code: string }} alert
 * @param {AlertText} text
 */
export function externalTitle(alert, { title, outdated }) {
  if (isRestricted(alert)) {
    return t('alert.restrictedTitle', { code: alert.code });
  }
  return outdated ? t('translation.outdatedTitle', { title }) : title;
}

/**
 * Returns the label of an alert for use outside the page. Like its title, its restrictions follow only if it is not restricted.
 * @param {Labelled & { tlp: Tlp }} alert
 */
export function externalMarking(alert) {
  const handling = isRestricted(alert) ? [] : (alert.handling ?? []);
  const rules = handling.map(rule => label('handling', rule));
  return [tlpText(alert.tlp), ...rules].join(' ');
}

/**
 * Keeps a header and a footer in `main` that are printed on every page. They show the strictest `data-label` attribute
 * in `main`, or TLP:GREEN if there is none. Every element that shows a record's content must have this attribute, or
 * be inside an element that has it. The page of one alert adds the restrictions in its `data-handling` attribute.
 * @param {HTMLElement} main
 */
export function markPrintedPages(main) {
  const header = h('p', { class: 'marking head', 'aria-hidden': 'true' });
  const footer = h('p', { class: 'marking tail', 'aria-hidden': 'true' });

  function update() {
    const tlp =
      TLP_LEVELS.findLast(level =>
        main.querySelector(`[data-label="${level}"]`),
      ) ?? 'green';

    const rules = main
      .querySelector('[data-handling]')
      ?.getAttribute('data-handling');
    const handling = rules ? rules.split(' ') : [];
    for (const line of [header, footer]) {
      patch(line, tlpBadge(tlp), rules && ' ', handlingBadges({ handling }));
    }

    if (!header.isConnected) main.prepend(header);
    if (!footer.isConnected) main.append(footer);
  }

  new MutationObserver(update).observe(main, {
    childList: true,
    subtree: true,
    attributeFilter: ['data-label', 'data-handling'],
  });
}
