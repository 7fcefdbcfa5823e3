// The inbox: the drafts that tools and sources have submitted to this node, and the review of one draft.

import state, { hasRole, readOnlyReason } from '../lib/state.js';
import { h, patch, separated, setChildren } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import { areasSection } from './areas.js';
import { errorLine, openDialog } from '../lib/dialog.js';
import { loadDraft } from '../lib/draft.js';
import { strictestTlp } from '../lib/enums.js';
import { bindForm } from '../lib/form.js';
import { formatList, formatNumber, label, rich, t } from '../lib/i18n.js';
import { handlingBadges, sealedBadge, tlpBadge } from '../lib/icons.js';
import { defangedValue } from './indicators.js';
import { refreshAttention } from '../lib/live-updates.js';
import { markdown } from '../lib/markdown.js';
import { pagedTable } from '../lib/paged-table.js';
import { isReplaced, releaseForm } from './release-form.js';
import { throttled } from '../lib/throttle.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';

const loadPending = async () =>
  (await request('GET', '/inbox')).data.items.filter(
    item => item.state === 'pending',
  );

/**
 * @param {HTMLElement} main
 * @param {Route} route
 * @returns {View}
 */
export function openInbox(main, { parameters }) {
  const by = parameters.get('by');
  let isClosed = false;
  let hasFailed = false;
  let waiting = JSON.stringify(state.attention?.inbox);
  const summary = h('p', { class: 'hint' }, t('common.loading'));
  const problem = errorLine();

  /** @param {Api<'Submission'>} item */
  const cells = item => [
    h(
      'a',
      { class: 'link', href: `#/inbox/${item.id}`, 'data-label': item.tlp },
      h('bdi', item.title || item.id),
    ),
    tlpBadge(item.tlp),
    [h('bdi', item.by), h('small', formatTime(item.at))],
  ];

  const table = pagedTable(
    t('inbox.title'),
    [t('field.title'), t('field.tlp'), t('inbox.submitter')],
    cells,
  );
  setChildren(
    main,
    h(
      'div',
      { class: 'page inbox' },
      h('h1', t('inbox.title')),
      summary,
      problem,
      table.element,
    ),
  );

  async function load() {
    if (isClosed) return;
    if (!hasRole('contributor')) return patch(summary, t('inbox.forbidden'));

    const result = await loadPending().catch(messageOf);
    hasFailed = typeof result === 'string';

    if (typeof result === 'string') return patch(problem, result);

    const items = result.filter(item => by === null || item.by === by);
    patch(problem);

    patch(
      summary,
      items.length
        ? t('inbox.waiting', { count: items.length })
        : t('inbox.empty'),
      items.length < result.length && [
        ' · ',
        h('a', { class: 'link', href: '#/inbox' }, t('inbox.showAll')),
      ],
    );

    table.setItems(items);
  }

  // The list can be long and every read of a restricted draft is audited, so it is not polled.
  const refresh = throttled(load, { pauseMs: 1000, factor: 10 });
  refresh();
  refreshAttention();

  return {
    title: t('inbox.title'),
    tab: '#/inbox',
    update: ({ isStatus }) => {
      const latest = JSON.stringify(state.attention?.inbox);
      if (latest !== waiting || (isStatus && hasFailed)) refresh();
      waiting = latest;
    },
    close: () => {
      isClosed = true;
    },
  };
}

/** @param {Api<'AlertDraft'>} draft */
function draftContent(draft) {
  const { indicators = [], vulnerabilities = [], references = [] } = draft;

  /** @param {(typeof indicators)[number]} item */
  const cells = item => [
    item.type,
    [
      h('code', defangedValue({ type: '', ...item })),
      item.comment && h('small', h('bdi', item.comment)),
    ],
  ];

  const table = pagedTable(
    t('field.indicators'),
    [t('indicators.type'), t('indicators.value')],
    cells,
  );
  const areas = areasSection();
  table.setItems(indicators);
  areas.update({ areas: draft.areas, code: 'draft', tlp: draft.tlp });

  return [
    h(
      'p',
      handlingBadges(draft),
      separated(
        ' · ',
        label('severity', draft.severity),
        label('kind', draft.kind),
        draft.sectors?.map(sector => label('sector', sector)).join(', '),
        vulnerabilities.join(', '),
      ),
    ),
    draft.instruction &&
      h(
        'section',
        h('h2', t('field.instruction')),
        h('div', { class: 'markdown' }, markdown(draft.instruction)),
      ),
    draft.body &&
      h('section', { class: 'prose markdown' }, markdown(draft.body)),
    areas.element,
    indicators.length > 0 &&
      h(
        'section',
        h('h2', t('field.indicators'), h('i', formatNumber(indicators.length))),
        table.element,
      ),
    references.length > 0 &&
      h(
        'section',
        h('h2', t('field.references')),
        references.map(item => h('p', item.id, ' ', h('small', item.url))),
      ),
  ];
}

/** @param {Api<'Drafts'>} content */
function effects({ changes, withdrawn, omissions, left_out: leftOut }) {
  const omitted = Object.entries(leftOut).map(
    ([type, count]) => `${type} (${count})`,
  );

  /** @param {Api<'SubmissionTarget'>} target */
  const change = ({ action, id, title, tlp, status, audience, refusal }) => {
    const alert = [
      tlpBadge(tlp),
      ' ',
      h('a', { class: 'link', href: `#/alert/${id}` }, h('bdi', title)),
    ];

    return h(
      'p',
      { 'data-label': tlp },
      separated(
        ' · ',
        action === 'cancel'
          ? rich('inbox.cancels', { alert })
          : rich('inbox.updates', { alert }),
        status !== 'active' && label('alertStatus', status),
        audience && sealedBadge(audience),
        refusal && h('b', { class: 'problem' }, refusal),
      ),
    );
  };

  return h(
    'div',
    { class: 'notice' },
    changes.map(change),
    omissions.map(text => h('p', { lang: 'en' }, text)),
    withdrawn.length > 0 &&
      h('p', t('inbox.withdraws', { ids: formatList(withdrawn) })),
    omitted.length > 0 &&
      h('p', t('inbox.leftOut', { types: omitted.join(', ') })),
  );
}

/**
 * @param {HTMLElement} main
 * @param {Route} route
 * @returns {View}
 */
export function openSubmission(main, { id = '' }) {
  let isClosed = false;
  /** @type {ReturnType<typeof releaseForm> | null} */
  let form = null;
  const page = h(
    'div',
    { class: 'page inbox' },
    h('p', { class: 'hint' }, t('common.loading')),
  );
  const problem = errorLine();
  const rejectButton = h(
    'button',
    { type: 'button', onclick: openRejectDialog },
    t('inbox.reject'),
  );

  setChildren(main, page);

  /** @param {string} message */
  function backToList(message) {
    toast(message);
    if (!isClosed) location.replace('#/inbox');
  }

  function openRejectDialog() {
    const failure = errorLine();
    const form = h(
      'form',
      h('h2', t('inbox.rejectTitle')),
      h(
        'p',
        { class: 'reason' },
        h('input', {
          name: 'reason',
          required: true,
          maxlength: 200,
          'aria-label': t('common.reason'),
        }),
        h('button', { class: 'primary' }, t('inbox.reject')),
        h(
          'button',
          { type: 'button', onclick: () => dialog.close() },
          t('common.back'),
        ),
      ),
      failure,
    );

    /** @param {{ reason: string }} values */
    const write = async ({ reason }) => {
      try {
        await request('POST', '/inbox/{submission}/reject', {
          id,
          body: { reason: reason.trim() },
        });
        backToList(t('inbox.rejected'));
      } catch (error) {
        if (!isReplaced(error)) throw error;
        backToList(t('inbox.replaced'));
      }
    };

    const draft = loadDraft(`reject.${id}`, { reason: '' });
    bindForm(form, { draft, problem: failure, write }).fill();
    const dialog = openDialog(
      { class: 'prompt', 'aria-label': t('inbox.reject') },
      form,
    );
  }

  async function load() {
    const submission = (await loadPending()).find(item => item.id === id);
    if (!submission) return backToList(t('inbox.replaced'));

    const { tlp, title, by, at } = submission;
    const badge = h('span', tlpBadge(tlp));
    const heading = [
      h(
        'p',
        { class: 'lead' },
        badge,
        t('inbox.submitted', { name: by, time: formatTime(at) }),
      ),
      h('h1', h('bdi', title || id)),
    ];

    page.dataset.label = tlp;

    // A draft that cannot be read can still be rejected.
    setChildren(page, heading, problem);

    const { data } = await request('GET', '/inbox/{submission}', { id }).catch(
      error => {
        page.append(h('p', rejectButton));
        throw error;
      },
    );

    const drafts = /** @type {Api<'AlertDraft'>[]} */ (
      /** @type {unknown} */ (data.drafts)
    );
    if (isClosed) return;

    /** @param {Tlp | undefined} released */
    const onLabel = released => {
      patch(badge, tlpBadge(released ?? tlp));
      page.dataset.label = strictestTlp([tlp, released]);
    };

    const reason = readOnlyReason();
    const actions = { rejectButton, onLabel, onDecided: backToList };
    form = reason ? null : releaseForm(submission, data, actions);

    setChildren(
      page,
      heading,
      effects(data),
      drafts.map(draftContent),
      form?.element ?? h('p', { class: 'hint' }, reason),
    );
  }

  load().catch(error => {
    if (isReplaced(error)) return backToList(t('inbox.replaced'));

    setChildren(problem, messageOf(error));
    if (!page.contains(problem)) {
      setChildren(page, h('h1', t('inbox.title')), problem);
    }
  });

  return {
    title: t('inbox.title'),
    tab: '#/inbox',
    keys: {
      Escape: () => {
        location.hash = '#/inbox';
      },
    },
    close: () => {
      isClosed = true;
      form?.close();
    },
  };
}
