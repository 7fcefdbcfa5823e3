// The alert page: instructions, indicators, member responses, conflicts and history.

import state, {
  bySeverityAndAge,
  isUnacknowledged,
  isUnreachable,
  nameOf,
  ownMember,
  progressOf,
  readOnlyReason,
  withDefaults,
} from './state.js';
import { h, kbd, patch, required, setChildren } from './dom.js';
import { markdown } from './markdown.js';
import { openEndDialog, openResponseDialog } from './alert-dialogs.js';
import { alertHeader } from './alert-header.js';
import { deliverySection, detailsSection, historySection } from './alert-sidebar.js';
import { ApiError, NetworkError, fetchAll, isStaleWrite, messageOf, request } from './api.js';
import { conflictsSection } from './conflicts.js';
import { formatList, label, rich, t } from './i18n.js';
import { displayStatus, statusBadge, tlpText } from './icons.js';
import { indicatorTable } from './indicator-table.js';
import { textOf } from './language.js';
import { loadClaims } from './live-updates.js';
import { externalTitle } from './marking.js';
import { openReaddressDialog, removedRecipients } from './recipients.js';
import { responseForm } from './response-form.js';
import { membersByImpact, responseTable } from './response-table.js';
import { formatTime } from './time.js';
import { toast } from './toast.js';

/**
 * @param {HTMLElement} main
 * @param {string} id
 * @returns {View}
 */
export function openAlert(main, id) {
  /** Starts as the board's copy, and is replaced when the full alert has loaded. */
  let alert = state.alerts.get(id);
  /** @type {string | null} */
  let etag = null;
  /** @type {Api<'Reach'> | null} */
  let reach = null;
  /** @type {Api<'HistoryItem'>[]} */
  let history = [];
  /**
   * Members that received the superseded alert but are not recipients of this one.
   * @type {string[]}
   */
  let formerRecipients = [];
  /**
   * Fixed at the first render, so that later responses do not move the rows.
   * @type {string[] | null}
   */
  let memberOrder = null;
  let showsOriginal = false;
  let isClosed = false;
  let isLoading = false;
  let isStale = false;

  const top = h('div');
  const content = h('div');
  const indicators = indicatorTable(() => required(alert));
  const ownStatus = h('div');
  const detailsForm = responseForm(id, () => alert);
  const sidebar = h('div');
  const article = h(
    'article',
    { class: 'alert' },
    top,
    h(
      'div',
      { class: 'columns' },
      h('div', content, indicators.element),
      h(
        'aside',
        h('section', { class: 'own-response', id: 'own-response', tabindex: -1 }, ownStatus, detailsForm),
        sidebar,
      ),
    ),
  );
  setChildren(main, article);

  const canWrite = () => etag !== null && required(alert).writers.includes(ownMember()) && !readOnlyReason(alert);
  const claimToken = () => state.claims.get(id)?.token;
  /** @type {AlertActions} */
  const actions = {
    respond: () => openResponseDialog(alert, () => document.getElementById('own-response')?.focus()),
    end: action => openEndDialog(required(alert), etag, action),
    readdress: () => openReaddressDialog(required(alert), etag),
    keepActive: () => resolveConflict('status', 'active'),
    assign: () =>
      changeAssignment(request('POST', '/alerts/{id}/claim', { id, body: { takes_over: claimToken() ?? null } })),
    unassign: () => {
      const token = claimToken();
      if (token !== undefined) changeAssignment(request('DELETE', '/alerts/{id}/claim', { id, query: { token } }));
    },
    toggleOriginal: () => {
      showsOriginal = !showsOriginal;
      render();
    },
  };

  async function load() {
    if (isLoading) {
      isStale = true;
      return;
    }
    isLoading = true;
    try {
      const [view, delivery, changes] = await Promise.all([
        request('GET', '/alerts/{id}', { id }),
        request('GET', '/alerts/{id}/reach', { id }),
        fetchAll('/alerts/{id}/history', { id }),
      ]);
      alert = withDefaults(view.data);
      [etag, reach, history] = [view.etag, delivery.data, changes];
      if (alert.audience && alert.supersedes?.length) {
        // This request fails for a new recipient, which does not have the previous version.
        formerRecipients = await request('GET', '/alerts/{id}', { id: alert.supersedes[0] }).then(
          ({ data }) => removedRecipients(data, view.data),
          () => [],
        );
      }
      if (!isClosed) render();
    } catch (error) {
      if (!(error instanceof ApiError || error instanceof NetworkError)) throw error;
      if (!isClosed && !alert && error instanceof ApiError) renderNotFound();
    } finally {
      isLoading = false;
    }
    if (isStale && !isClosed) {
      isStale = false;
      load();
    }
  }

  function renderNotFound() {
    setChildren(
      main,
      h(
        'div',
        { class: 'empty' },
        h('p', t('alert.notFound')),
        h('a', { class: 'button', href: '#/board' }, t('alert.backToBoard')),
      ),
    );
  }

  function render() {
    if (!alert) return patch(top, h('p', { class: 'hint' }, t('alert.loading')));
    memberOrder ??= membersByImpact(alert);
    const text = textOf(showsOriginal ? { ...alert, translations: {} } : alert);
    article.className = `alert ${alert.exercise ? 'exercise' : alert.severity}`;
    article.dataset.label = alert.tlp;
    patch(
      top,
      alertHeader(alert, { text, showsOriginal, canWrite: canWrite(), actions, formerRecipients }),
      etag && conflictsSection(alert, canWrite() && resolveConflict),
    );
    patch(
      content,
      alert.instruction &&
        h(
          'section',
          { class: 'todo' },
          h('h2', t('field.instruction')),
          h('div', { class: 'markdown', lang: alert.lang }, markdown(alert.instruction)),
        ),
      text.body && h('section', { class: 'prose markdown', lang: text.lang }, markdown(text.body)),
      responseTable(alert, reach, memberOrder),
    );
    indicators.update(etag);
    patch(ownStatus, h('h2', nameOf(ownMember())), ownResponse(alert));
    detailsForm.hidden = readOnlyReason(alert) !== null;
    patch(sidebar, deliverySection(alert, reach), historySection(history), detailsSection(alert));
  }

  /** @param {Alert} alert */
  function ownResponse(alert) {
    const { acknowledged } = alert.responses[ownMember()] ?? {};
    if (!acknowledged && isUnacknowledged(alert)) {
      return h(
        'p',
        h('b', t('alert.unacknowledged')),
        !readOnlyReason(alert) && [' ', rich('alert.acknowledgeHint', { keys: [kbd('a'), ' ', kbd('Enter')] })],
      );
    }
    return h(
      'p',
      statusBadge(displayStatus(progressOf(alert, ownMember()))),
      acknowledged &&
        h('small', ' ', t('alert.acknowledgedAt', { time: formatTime(acknowledged.at), name: acknowledged.by })),
    );
  }

  /** @param {Promise<unknown>} writing */
  async function changeAssignment(writing) {
    try {
      await writing;
    } catch (error) {
      toast(messageOf(error));
    }
    await loadClaims().catch(() => null);
    if (!isClosed) render();
  }

  /**
   * @param {string} field
   * @param {unknown} value
   */
  async function resolveConflict(field, value) {
    try {
      await request('PATCH', '/alerts/{id}', { id, body: { [field]: value }, headers: { 'If-Match': etag } });
      toast(t('conflicts.resolved', { field: label('field', field) }));
    } catch (error) {
      toast(isStaleWrite(error) ? t('conflicts.stale') : messageOf(error));
    }
    load();
  }

  /**
   * Opens the alert that is `offset` rows away in board order.
   * @param {number} offset
   */
  function openAdjacent(offset) {
    const alerts = [...state.alerts.values()].sort(bySeverityAndAge);
    const next = alerts[alerts.findIndex(other => other.id === id) + offset];
    if (next) location.hash = `#/alert/${next.id}`;
  }

  /** @param {Changes} changes */
  function update(changes) {
    const isDelivering = reach?.members.some(({ member, holds }) => !holds && !isUnreachable(member));
    if (changes.alerts.has(id) || changes.arrived.has(id) || !etag || (changes.isReach && isDelivering)) load();
    else if (changes.isStatus) render();
  }

  function openDetailsForm() {
    const reason = readOnlyReason(alert);
    if (reason) return toast(reason);
    detailsForm.open = true;
    detailsForm.querySelector('textarea')?.focus();
  }

  function openEditor() {
    if (canWrite()) location.hash = `#/alert/${id}/update`;
    else toast(readOnlyReason(alert) ?? t('alert.editForbidden', { members: formatList(alert?.writers ?? []) }));
  }

  render();
  load();
  return {
    get title() {
      // The board's copy shows a raised label before the page has reloaded the alert.
      const latest = state.alerts.get(id) ?? alert;
      return latest ? `${tlpText(latest.tlp)} ${externalTitle(latest)}` : t('alert.title');
    },
    tab: '#/board',
    keys: {
      a: () => {
        if (alert) actions.respond();
      },
      m: () => {
        const reason = readOnlyReason();
        if (reason) toast(reason);
        else actions.assign();
      },
      r: openDetailsForm,
      u: openEditor,
      j: () => openAdjacent(1),
      k: () => openAdjacent(-1),
    },
    update,
    tick: render,
    close: () => {
      isClosed = true;
    },
  };
}
