// The alert page: attention items, instructions, responses, comments, files, indicators and history.

import state, {
  acceptsEdits,
  isUnacknowledged,
  isUnreachable,
  nameOf,
  ownMember,
  progressOf,
  readOnlyReason,
  withDefaults,
} from '../lib/state.js';
import { h, kbd, patch, required, setChildren } from '../lib/dom.js';
import { guardClicks } from '../lib/click-guard.js';
import { pathLabel, settlement } from '../lib/conflict-values.js';
import { markdown } from '../lib/markdown.js';
import { openEndDialog, openResponseDialog } from './dialogs.js';
import { alertHeader } from './header.js';
import {
  deliverySection,
  detailsSection,
  endingReason,
  historySection,
  relatedSection,
} from './sidebar.js';
import {
  ApiError,
  NetworkError,
  isStaleWrite,
  messageOf,
  request,
} from '../lib/api.js';
import { areasSection } from './areas.js';
import { attachmentsSection } from './attachments.js';
import { alertAttention } from './attention-list.js';
import {
  NO_HISTORY,
  commentsOf,
  indicatorsVersion,
  loadHistory,
  withEvent,
} from './changes.js';
import { commentThread } from './comments.js';
import { conflictsSection, mergedNotice } from './conflicts.js';
import { formatAuthor, formatList, rich, t } from '../lib/i18n.js';
import { displayStatus, statusBadge } from '../lib/icons.js';
import { indicatorTable } from './indicator-table.js';
import { textOf } from '../lib/language.js';
import { loadClaims } from '../lib/live-updates.js';
import { externalMarking, externalTitle } from '../lib/marking.js';
import { openReaddressDialog } from './readdress-dialog.js';
import { removedRecipients } from './recipients.js';
import { responseForm } from './response-form.js';
import { membersByImpact, responseTable } from './response-table.js';
import { throttled } from '../lib/throttle.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';
import { openTranslationDialog, outdatedNotice } from './translations.js';

/**
 * @param {HTMLElement} main
 * @param {Route} route
 * @returns {View}
 */
export function openAlert(main, { id = '', parameters }) {
  /** Starts as the board's copy, and is replaced when the full alert has loaded. */
  let alert = state.alerts.get(id);
  /** @type {string | null} */
  let etag = null;
  /** @type {Api<'Reach'> | null} */
  let reach = null;
  let history = NO_HISTORY;
  /** @type {Api<'RelatedAlerts'> | null} */
  let related = null;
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
  /**
   * The language that the user has chosen on this page.
   * @type {string | null}
   */
  let language = null;
  let isClosed = false;
  let isLoading = false;
  /**
   * What the next load must do besides requesting the reach, or null if none is due. With an `event`, it may not need to
   * request the alert.
   * @type {{ isFull: boolean, isChanged: boolean, event: Alert | null } | null}
   */
  let pending = null;
  let hasFailed = false;
  let replyTo = parameters.get('reply');

  const top = h('div');
  const content = h('div');
  const thread = commentThread(id);
  const attention = alertAttention(id, thread.compose);
  const areas = areasSection();
  const attachments = attachmentsSection(id);
  const indicators = indicatorTable(() => required(alert));
  const ownStatus = h('div');
  const detailsForm = responseForm(id);
  const sidebar = h('div');

  const article = h(
    'article',
    { class: 'alert' },
    top,
    attention.element,
    h(
      'div',
      { class: 'columns' },
      h(
        'div',
        content,
        areas.element,
        attachments.element,
        thread.element,
        indicators.element,
      ),
      h(
        'aside',
        h(
          'section',
          { class: 'own-response', id: 'own-response', tabindex: -1 },
          ownStatus,
          detailsForm.element,
        ),
        sidebar,
      ),
    ),
  );

  setChildren(main, article);

  const canWrite = () =>
    etag !== null &&
    required(alert).writers.includes(ownMember()) &&
    !readOnlyReason(alert);

  const claimToken = () => state.claims.get(id)?.token;
  /** @type {AlertActions} */
  const actions = {
    respond: () =>
      openResponseDialog(alert, () =>
        document.getElementById('own-response')?.focus(),
      ),
    end: action => openEndDialog(required(alert), etag, action),
    readdress: () => openReaddressDialog(required(alert), etag),
    translate: () => openTranslationDialog(required(alert), etag),
    keepActive: () => resolveConflict('status', 'active'),
    assign: () =>
      changeAssignment(
        request('POST', '/alerts/{id}/claim', {
          id,
          body: { takes_over: claimToken() ?? null },
        }),
      ),
    unassign: () => {
      const token = claimToken();
      if (token !== undefined) {
        changeAssignment(
          request('DELETE', '/alerts/{id}/claim', { id, query: { token } }),
        );
      }
    },
    chooseLanguage: tag => {
      language = tag;
      render();
    },
  };

  function loadAll() {
    pending = { isFull: true, isChanged: true, event: null };
    load();
  }

  /** @param {Alert | null} event The alert in the latest event, if the change is known from one. */
  function loadChange(event) {
    // An earlier reason to request the alert still applies.
    const needsRequest = pending?.isChanged && !pending.event;
    pending = {
      isFull: pending?.isFull ?? false,
      isChanged: true,
      event: needsRequest ? null : event,
    };
    load();
  }

  function loadReach() {
    pending ??= { isFull: false, isChanged: false, event: null };
    load();
  }

  /**
   * Returns the current alert and its ETag, from `event` if that suffices.
   * @param {Alert | null} event
   */
  async function currentAlert(event) {
    const merged = event && etag && withEvent(required(alert), event);
    if (merged) return { data: merged, etag };

    const view = await request('GET', '/alerts/{id}', { id });
    return { data: withDefaults(view.data), etag: view.etag };
  }

  async function load() {
    if (isLoading || !pending) return;

    const { isFull, isChanged, event } = pending;
    pending = null;
    isLoading = true;
    try {
      // The history is read afterwards, so that it has every change to the indicators that the ETag covers.
      const view = isChanged ? await currentAlert(event) : null;
      const [delivery, changes] = await Promise.all([
        request('GET', '/alerts/{id}/reach', { id }),
        view ? loadHistory(id, isFull ? NO_HISTORY : history) : history,
      ]);

      reach = delivery.data;
      history = changes;
      hasFailed = false;

      if (view) {
        const isNewVersion = view.etag !== etag;
        alert = view.data;
        etag = view.etag;
        thread.setComments(commentsOf(alert));

        if (isNewVersion) refreshRelated();
        if (isNewVersion || isFull) await loadFormerRecipients(view.data);
      }

      if (isClosed) return;

      if (!article.isConnected) setChildren(main, article);
      render();
      if (replyTo) thread.compose(replyTo);
      replyTo = null;
    } catch (error) {
      if (!(error instanceof ApiError || error instanceof NetworkError)) {
        throw error;
      }

      hasFailed = true;

      // The page must not keep showing an alert that has been erased or relabelled.
      if (
        !isClosed &&
        error instanceof ApiError &&
        [400, 403, 404, 410, 422].includes(error.status)
      ) {
        renderNotFound();
      }
    } finally {
      isLoading = false;
    }

    if (isClosed) return;

    // Whatever the failed load was about is still missing.
    if (hasFailed && pending) {
      loadAll();
    } else {
      load();
    }
  }

  /** @param {Alert} current */
  async function loadFormerRecipients(current) {
    if (!current.audience || !current.supersedes?.length) return;

    // This request fails for a new recipient, which does not have the previous version.
    formerRecipients = await request('GET', '/alerts/{id}', {
      id: current.supersedes[0],
    }).then(
      ({ data }) => removedRecipients(data, current),
      error => {
        if (error instanceof ApiError && error.status < 500) return [];
        throw error;
      },
    );
  }

  /** @type {() => void} */
  const refreshRelated = throttled(
    async () => {
      if (isClosed || !alert) return;

      const response = await request('GET', '/alerts/{id}/related', {
        id,
      }).catch(() => null);
      if (isClosed) return;

      related = response?.data ?? related;
      if (!response || related?.index_behind) refreshRelated();
      render();
    },
    { pauseMs: 2000, factor: 10 },
  );

  function renderNotFound() {
    alert = undefined;
    etag = null;
    history = NO_HISTORY;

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
    guardClicks(renderSections);
  }

  function renderSections() {
    article.classList.toggle('loading', !alert);
    if (!alert) {
      return patch(top, h('p', { class: 'hint' }, t('alert.loading')));
    }

    memberOrder ??= membersByImpact(alert);

    const text = textOf(alert, language ? [language] : undefined);
    article.className = `alert ${alert.exercise ? 'exercise' : alert.severity}`;
    article.dataset.label = alert.tlp;
    article.dataset.handling = (alert.handling ?? []).join(' ');

    const newerId = related?.items.find(
      item => item.relation === 'superseded_by',
    )?.id;
    patch(
      top,
      alertHeader(alert, {
        text,
        canWrite: canWrite(),
        actions,
        formerRecipients,
        newerId,
        endReason: endingReason(alert, history.items),
      }),
      h('div', outdatedNotice(text)),
      etag && conflictsSection(alert, canWrite() && resolveConflict),
    );

    patch(
      content,
      text.event &&
        text.event !== text.title &&
        h('p', `${t('field.event')}: `, h('b', h('bdi', text.event))),
      alert.merged?.body &&
        mergedNotice(
          alert.merged.body,
          alert.version,
          canWrite() &&
            alert.status === 'active' &&
            text.body === alert.body &&
            (() => resolveConflict('body', text.body, t('merged.confirmed'))),
        ),
      text.body &&
        h(
          'section',
          h('h2', t('field.body')),
          h(
            'div',
            { class: 'prose markdown', lang: text.lang },
            markdown(text.body),
          ),
        ),
      responseTable(alert, reach, memberOrder),
    );

    attention.render();
    areas.update(alert);
    const canEdit = canWrite() && acceptsEdits(alert);
    attachments.update(alert, etag, canEdit);
    thread.render(alert);
    indicators.update(etag, indicatorsVersion(history.items), canEdit);
    patch(ownStatus, h('h2', nameOf(ownMember())), ownResponse(alert));
    detailsForm.update(alert);
    detailsForm.element.hidden = readOnlyReason(alert) !== null;

    patch(
      sidebar,
      h('div', deliverySection(alert, reach)),
      relatedSection(alert, related),
      h('div', historySection(history.items)),
      detailsSection(alert),
    );
  }

  /** @param {Alert} alert */
  function ownResponse(alert) {
    const { acknowledged } = alert.responses[ownMember()] ?? {};
    if (!acknowledged && isUnacknowledged(alert)) {
      return h(
        'p',
        h('b', t('alert.unacknowledged')),
        !readOnlyReason(alert) && [
          ' ',
          rich('alert.acknowledgeHint', {
            keys: [kbd('a'), ' ', kbd('Enter')],
          }),
        ],
      );
    }

    return h(
      'p',
      statusBadge(displayStatus(progressOf(alert, ownMember()))),
      acknowledged &&
        !alert.responses[ownMember()]?.outdated &&
        h(
          'small',
          ' ',
          t('alert.acknowledgedAt', {
            time: formatTime(acknowledged.at),
            name: formatAuthor(acknowledged),
          }),
        ),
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
   * @param {string} message
   */
  async function resolveConflict(
    field,
    value,
    message = t('conflicts.resolved', { field: pathLabel(field) }),
  ) {
    try {
      await request('PATCH', '/alerts/{id}', {
        id,
        body: settlement(field, value),
        headers: { 'If-Match': etag },
      });
      toast(message);
    } catch (error) {
      toast(isStaleWrite(error) ? t('conflicts.stale') : messageOf(error));
    }

    loadChange(null);
  }

  /**
   * Opens the alert that is `offset` rows away in board order.
   * @param {number} offset
   */
  function openAdjacent(offset) {
    const next = state.boardOrder[state.boardOrder.indexOf(id) + offset];
    if (next) location.hash = `#/alert/${next}`;
  }

  /** @param {Changes} changes */
  function update(changes) {
    /** @param {[string, Alert | null]} entry */
    const isLinked = ([otherId, other]) =>
      other?.related?.includes(id) ||
      other?.supersedes?.includes(id) ||
      related?.items.some(item => item.id === otherId);

    if ([...changes.alerts].some(isLinked)) refreshRelated();

    const isDelivering = reach?.members.some(
      ({ member, delivered }) => !delivered && !isUnreachable(member),
    );
    const event = changes.alerts.get(id);
    const needsRetry = hasFailed && (changes.isStatus || event !== undefined);

    // An event without content means that the alert was erased, retracted or relabelled.
    const isWithheld = event === null;
    const hasNewPredecessor = changes.alerts.has(alert?.supersedes?.[0] ?? '');
    if (changes.isReloaded || needsRetry || isWithheld || hasNewPredecessor) {
      loadAll();
    } else if (event) {
      loadChange(event);
    } else if (
      isDelivering &&
      !hasFailed &&
      (changes.isStatus || changes.isReach)
    ) {
      loadReach();
    }

    if (changes.isStatus || changes.isClaims || changes.attention) render();
  }

  function openDetailsForm() {
    const reason = readOnlyReason(alert);
    if (reason) return toast(reason);
    detailsForm.element.open = true;
    detailsForm.element.querySelector('textarea')?.focus();
  }

  function openEditor() {
    if (canWrite()) {
      location.hash = `#/alert/${id}/update`;
    } else {
      toast(
        readOnlyReason(alert) ??
          t('alert.editForbidden', {
            members: formatList(alert?.writers ?? []),
          }),
      );
    }
  }

  render();
  loadAll();

  return {
    get title() {
      // The board's copy shows a raised label before the page has reloaded the alert.
      const latest = state.alerts.get(id) ?? alert;
      return latest
        ? `${externalMarking(latest)} ${externalTitle(latest, textOf(latest))}`
        : t('alert.title');
    },
    tab: '#/board',
    keys: {
      a: () => {
        if (alert) actions.respond();
      },
      m: () => {
        const reason = readOnlyReason();
        if (reason) {
          toast(reason);
        } else {
          actions.assign();
        }
      },
      r: openDetailsForm,
      w: () => thread.compose(),
      u: openEditor,
      j: () => openAdjacent(1),
      k: () => openAdjacent(-1),
    },
    update,
    tick: render,
    close: () => {
      isClosed = true;
      attachments.close();
    },
  };
}
