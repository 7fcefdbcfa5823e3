// The inbox: the drafts that tools and sources have submitted to this node, and the review of one draft.

import state, { hasRole, ownMember, readOnlyReason } from '../lib/state.js';
import { h, patch, separated, setChildren } from '../lib/dom.js';
import { ApiError, messageOf, request } from '../lib/api.js';
import { areasSection } from './areas.js';
import { errorLine, openDialog } from '../lib/dialog.js';
import { loadDraft } from '../lib/draft.js';
import { strictestTlp } from '../lib/enums.js';
import { controls } from '../lib/fields.js';
import { InputError, bindForm, sendForm } from '../lib/form.js';
import { formatList, formatNumber, label, rich, t } from '../lib/i18n.js';
import { handlingBadges, sealedBadge, tlpBadge } from '../lib/icons.js';
import { defangedValue } from './indicators.js';
import { refreshAttention } from '../lib/live-updates.js';
import { markdown } from '../lib/markdown.js';
import { pagedTable } from '../lib/paged-table.js';
import {
  allowedTlpLevels,
  audienceOptions,
  confirmRed,
  needsAudience,
  recipientsOf,
} from './recipients.js';
import { throttled } from '../lib/throttle.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';

const loadPending = async () =>
  (await request('GET', '/inbox')).data.items.filter(
    item => item.state === 'pending',
  );

/**
 * Returns true if a request failed because a newer version has replaced the draft.
 * @param {unknown} error
 */
const isReplaced = error => error instanceof ApiError && error.status === 404;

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

  /**
   * @param {Api<'Submission'>} submission
   * @param {Api<'AlertDraft'>[]} drafts
   * @param {Api<'SubmissionTarget'>[]} changes
   */
  function releaseForm({ tlp, from_source: isFromSource }, drafts, changes) {
    // An update must repeat the audience of its alert.
    const sealedFor =
      changes.find(target => target.action === 'update')?.audience ?? [];
    const audience =
      sealedFor.length > 1
        ? sealedFor.filter(code => code !== ownMember())
        : [...sealedFor];
    /** @type {{ audience: string[], unlabelled_tlp: Tlp | null }} */
    const values = { audience, unlabelled_tlp: null };
    const { radios, checkboxes } = controls(values, render);
    const summary = h('p', { role: 'status' });
    const button = h('button', { class: 'primary' }, t('inbox.release'));

    /** The node uses the audience of the draft unless the reviewer chooses one. */
    const readers = () =>
      values.audience.length ? values.audience : (drafts.at(0)?.audience ?? []);

    const form = h(
      'form',
      { class: 'fields', onsubmit: release },
      drafts.length > 0 && [
        !isFromSource && [
          radios(
            'unlabelled_tlp',
            t('inbox.unlabelled'),
            allowedTlpLevels(null),
            tlpBadge,
          ),
          h('p', { class: 'hint' }, t('inbox.unlabelledHint')),
        ],
        checkboxes(
          'audience',
          t('field.audience'),
          [...new Set([...audienceOptions(), ...audience])],
          String,
        ),
        summary,
      ],
      h('p', { class: 'buttons' }, button, rejectButton),
      problem,
    );

    function render() {
      const members = sealedBadge(
        [ownMember(), ...recipientsOf({ audience: readers() })].sort(),
      );
      const unsealed = needsAudience(tlp)
        ? t('inbox.needsAudience')
        : t('readdress.federation');

      patch(
        summary,
        readers().length
          ? rich('recipients.readableBy', { members })
          : unsealed,
      );
    }

    /** @param {Event} event */
    async function release(event) {
      event.preventDefault();

      const isRed = strictestTlp([tlp, values.unlabelled_tlp]) === 'red';
      if (isRed && readers().length) {
        const isConfirmed = await confirmRed({
          tlp: 'red',
          audience: readers(),
        });
        if (!isConfirmed) return;
      }

      await sendForm(form, problem, write);
    }

    async function write() {
      const body = {
        ...values,
        audience: values.audience.length ? values.audience : null,
      };

      try {
        const { data } = await request('POST', '/inbox/{submission}/release', {
          id,
          body,
        });
        const kept = [...new Set(Object.values(data.kept ?? {}).flat())].map(
          field => label('field', field),
        );
        backToList(
          kept.length
            ? t('inbox.releasedInPart', { fields: formatList(kept) })
            : t('inbox.released'),
        );
      } catch (error) {
        if (isReplaced(error)) return backToList(t('inbox.replaced'));

        const invalid = error instanceof ApiError ? error : null;

        // The node's remedy names command-line options.
        if (
          invalid?.status === 422 &&
          invalid.field === 'audience' &&
          !body.audience
        ) {
          throw new InputError(
            'audience',
            needsAudience(tlp)
              ? t('inbox.needsAudience')
              : t('inbox.needsAudienceOrLabel'),
          );
        }
        throw error;
      }
    }

    render();
    return form;
  }

  async function load() {
    const submission = (await loadPending()).find(item => item.id === id);
    if (!submission) return backToList(t('inbox.replaced'));

    const { tlp, title, by, at } = submission;
    const heading = [
      h(
        'p',
        { class: 'lead' },
        tlpBadge(tlp),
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
    const reason = readOnlyReason();

    setChildren(
      page,
      heading,
      effects(data),
      drafts.map(draftContent),
      reason
        ? h('p', { class: 'hint' }, reason)
        : releaseForm(submission, drafts, data.changes),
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
    },
  };
}
