// TLP markings on output that leaves the console: printed pages, desktop notifications and the title of the tab.

import { h, patch } from './dom.js';
import { TLP_LEVELS } from './enums.js';
import { t } from './i18n.js';
import { isRestricted, tlpBadge } from './icons.js';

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
 * Keeps a header and a footer in `main` that are printed on every page. They show the strictest `data-label` attribute
 * in `main`, or TLP:GREEN if there is none. Every element that shows a record's content must have this attribute, or
 * be inside an element that has it.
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

    patch(header, tlpBadge(tlp));
    patch(footer, tlpBadge(tlp));

    if (!header.isConnected) main.prepend(header);
    if (!footer.isConnected) main.append(footer);
  }

  new MutationObserver(update).observe(main, {
    childList: true,
    subtree: true,
    attributeFilter: ['data-label'],
  });
}
