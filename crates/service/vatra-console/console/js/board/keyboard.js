// Keyboard handling on the board: moving between rows, selecting them and responding to the current alert.

import { isUnacknowledged, statusOf } from '../lib/state.js';
import { t } from '../lib/i18n.js';
import { loadAlert } from '../lib/live-updates.js';
import { toast } from '../lib/toast.js';
import { openResponseDialog } from '../alert/dialogs.js';

/** @import { attentionPanel } from '../alert/attention-list.js' */
/** @import { BoardSelection } from './selection.js' */
/** @import { BoardTable } from './table.js' */

/** @param {Element} element */
const hasFocus = element => element.contains(document.activeElement);

/**
 * Returns the board's shortcuts, and the commands that the view also runs itself.
 * @param {BoardTable} table
 * @param {BoardSelection} selection
 * @param {ReturnType<typeof attentionPanel>} attention
 * @param {() => string | undefined} showNewAlerts Inserts the alerts that were deferred, and returns the first.
 */
export function boardKeyboard(table, selection, attention, showNewAlerts) {
  /** @param {string | null} id */
  function focusRow(id) {
    const row = table.rows.get(id ?? '')?.element;
    row?.querySelector('a')?.focus({ preventScroll: true });
    row?.scrollIntoView({ block: 'nearest' });
  }

  function focusCurrent() {
    focusRow(selection.current);
  }

  /**
   * Moves the focus by `step` rows, or to the first row if none is current.
   * @param {number} step
   */
  function move(step) {
    const ids = [...table.shown.keys()];
    if (!ids.length) return;

    const from = selection.current ? ids.indexOf(selection.current) : -1;
    const to =
      from < 0 ? 0 : Math.min(ids.length - 1, Math.max(0, from + step));
    focusRow(ids[to]);
  }

  /** Opens the response dialog for the current alert, or else for the first unacknowledged one. */
  function respond() {
    const active = table.alerts().filter(alert => statusOf(alert) === 'active');

    // The current alert is undefined if a filter has hidden it.
    const alert = table.shown.get(selection.current ?? '');
    if (alert !== undefined && !active.some(other => other === alert)) {
      toast(t('board.inactive'));
      return;
    }

    openResponseDialog(
      alert ?? active.find(isUnacknowledged) ?? active[0],
      focusCurrent,
    );
  }

  /** Opens the response dialog for the alert that has the focus in the attention list. */
  async function respondToItem() {
    const id = attention.focusedAlert();
    const alert = id && (await loadAlert(id));
    if (!alert) return toast(t('attention.nothingToAcknowledge'));

    // The key may have been pressed again while the alert was loading.
    if (document.querySelector('dialog[open]')) return;

    // The card is gone if its alert has been acknowledged.
    openResponseDialog(alert, () => {
      if (!hasFocus(attention.element))
        attention.element.focus({ preventScroll: true });
    });
  }

  function leaveTable() {
    if (document.activeElement instanceof HTMLElement) {
      document.activeElement.blur();
    }

    selection.setCurrent(null);
    selection.select([]);
  }

  // No key may act on a row while the focus is in the other list.
  attention.element.addEventListener('focusin', () =>
    selection.setCurrent(null),
  );

  const keys = {
    j: () => move(1),
    k: () => move(-1),
    ArrowDown: () => move(1),
    ArrowUp: () => move(-1),
    a: () => (hasFocus(attention.element) ? respondToItem() : respond()),
    x: () => selection.toggle(selection.current),
    n: () => focusRow(showNewAlerts() ?? selection.current),
    Escape: leaveTable,
  };

  return { keys, focusRow, focusCurrent, respond };
}
