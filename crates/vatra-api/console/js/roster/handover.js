// The shift handover. It omits rows as needed to fit on two printed A4 sheets, and says how many.

import state, { nameOf } from '../lib/state.js';
import { h, patch, separated, setChildren } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import { draftCount, headline, itemDetail } from '../lib/attention.js';
import { formatNumber, label, t } from '../lib/i18n.js';
import { restriction, severityIcon } from '../lib/icons.js';
import { phoneLink } from '../lib/phones.js';
import { loadItem, saveItem } from '../lib/session-storage.js';
import { throttled } from '../lib/throttle.js';
import { HOUR_MS, formatDateTime, formatTime, now } from '../lib/time.js';

// These limits and the print rules in style.css determine the length of the printout.
/** Number of printed lines that the lists of alerts share. */
const LINES_MAX = 54;
/** An attention item with a diff, a text or a number takes up to this many lines. */
const ITEM_LINES = 3;
/** The summary of the inbox takes one line and a margin. */
const INBOX_LINES = 2;
const MEMBERS_MAX = 20;
const NOTES_CHARS_MAX = 600;
const NOTES_LINES_MAX = 6;
/** The node's limit for each list of the report. */
const REPORT_ALERTS_MAX = 500;
const SHIFT_HOURS = [8, 12, 24, 72];
const DEFAULT_HOURS = 12;

/**
 * Returns how many rows of each list fit in `budget` lines. The lists take turns, so that none displaces the others.
 * @param {number[][]} lists The number of lines of each row.
 * @param {number} budget
 */
export function allocateRows(lists, budget) {
  const counts = lists.map(() => 0);
  let left = budget;
  for (let turn = 0; turn < budget; turn += 1) {
    for (const [index, rows] of lists.entries()) {
      if (counts[index] !== turn || !(rows[turn] <= left)) continue;
      left -= rows[turn];
      counts[index] += 1;
    }
  }

  return counts;
}

/**
 * @param {Pick<AttentionItem, 'code' | 'owner' | 'severity' | 'status' | 'tlp' | 'title'>} alert
 * @param {string} id
 * @param {Child} note
 * @param {Child} [detail]
 */
const row = ({ code, owner, severity, tlp, title }, id, note, detail) =>
  h(
    'li',
    { 'data-label': tlp },
    h(
      'p',
      { class: 'entry' },
      h('code', code),
      h('span', severityIcon(severity), ' ', label('severity', severity)),
      h(
        'a',
        { href: `#/alert/${id}` },
        h('b', owner),
        ' ',
        restriction({ tlp }),
        h('bdi', title),
      ),
      h('span', note),
    ),
    detail && h('p', { class: 'detail' }, detail),
  );

/**
 * @param {string} title
 * @param {number} total
 * @param {Child[]} rows
 * @param {boolean} [isTruncated] Whether the node has more than `total`.
 */
function section(title, total, rows, isTruncated = false) {
  const count = total - rows.length;
  return h(
    'section',
    h('h2', title, h('i', formatNumber(total), isTruncated && '+')),
    h('ul', rows),
    count > 0 &&
      h(
        'p',
        { class: 'hint' },
        isTruncated
          ? t('handover.atLeastMore', { count })
          : t('handover.more', { count }),
      ),
  );
}

/** @param {Api<'DutyReport'>} report */
function alertSections(report) {
  // New alerts are also in the lists below, so they must not displace a question or a cancellation.
  const items = report.attention.items.toSorted(
    (a, b) => Number(a.kind === 'new') - Number(b.kind === 'new'),
  );

  /** @param {Api<'DutyAlert'>} alert */
  const received = ({ received_at: at, claim }) =>
    separated(
      ' · ',
      formatTime(at),
      claim && t('tag.assigned', { name: claim.by }),
    );

  /** @param {Api<'DutyAlert'>} alert */
  const missing = alert =>
    separated(
      ' · ',
      alert.status !== 'active' && label('alertStatus', alert.status),
      alert.missing.join(' '),
    );

  /** @param {Api<'DutyAlert'>[]} alerts */
  const withoutFeeds = alerts => alerts.filter(alert => alert.class !== 'bulk');
  const { inbox = [] } = report.attention;

  const lists = [
    {
      title: t('handover.awaiting'),
      alerts: report.unanswered,
      note: received,
    },
    {
      title: t('handover.changed'),
      alerts: report.changed_since_answer,
      note: received,
    },
    {
      title: t('handover.undelivered'),
      alerts: withoutFeeds(report.not_reached),
      note: missing,
    },
    {
      title: t('handover.new'),
      alerts: withoutFeeds(report.new),
      note: received,
    },
  ];

  const [itemCount, ...counts] = allocateRows(
    [
      items.map(item => (itemDetail(item) ? ITEM_LINES : 1)),
      ...lists.map(({ alerts }) => alerts.map(() => 1)),
    ],
    LINES_MAX - (inbox.length ? INBOX_LINES : 0),
  );

  return [
    section(
      t('attention.title'),
      items.length,
      items
        .slice(0, itemCount)
        .map(item =>
          row(item, item.alert, h('b', headline(item)), itemDetail(item)),
        ),
      report.attention.truncated,
    ),
    inbox.length > 0 &&
      h(
        'p',
        { class: 'waiting' },
        separated(
          ' · ',
          h(
            'a',
            { href: '#/inbox' },
            h('b', t('inbox.waiting', { count: draftCount(inbox) })),
          ),
          ...inbox.map(({ by, drafts }) =>
            h('bdi', `${by} (${formatNumber(drafts)})`),
          ),
        ),
      ),
    lists.map(({ title, alerts, note }, index) =>
      section(
        title,
        alerts.length,
        alerts
          .slice(0, counts[index])
          .map(alert => row(alert, alert.id, note(alert))),
        alerts.length >= REPORT_ALERTS_MAX,
      ),
    ),
  ];
}

/** @param {Api<'OnCall'>[]} contacts */
function onCallSection(contacts) {
  /** @param {Api<'OnCall'>} contact */
  const entry = ({ member, tlp, name, person, phones, unreachable }) =>
    h(
      'li',
      { 'data-label': tlp },
      h('b', { title: nameOf(member) }, member),
      separated(
        ' · ',
        phones.length
          ? phoneLink(phones[0].number, 'link')
          : t('member.noPhone'),
        unreachable && h('b', t('member.unreachable')),
        (person ?? name) && [restriction({ tlp }), h('bdi', person ?? name)],
      ),
    );

  const listed = contacts
    .toSorted((a, b) => Number(b.unreachable) - Number(a.unreachable))
    .slice(0, MEMBERS_MAX);

  return h(
    'div',
    { class: 'on-call' },
    section(t('handover.onCall'), contacts.length, listed.map(entry)),
  );
}

/**
 * @param {HTMLElement} main
 * @param {Route} route
 * @returns {View}
 */
export function openHandover(main, { parameters }) {
  const hours =
    SHIFT_HOURS.find(value => `${value}h` === parameters.get('since')) ??
    DEFAULT_HOURS;
  let isClosed = false;
  let hasFailed = false;
  const period = h('p', { class: 'period' });
  const problem = h('p', { class: 'problem', role: 'alert' });
  const content = h('div', h('p', { class: 'hint' }, t('common.loading')));
  const printedNotes = h('p', { class: 'printed-notes' });

  const notes = h(
    'textarea',
    {
      rows: 5,
      maxlength: NOTES_CHARS_MAX,
      'aria-labelledby': 'notes-title',
      oninput: saveNotes,
    },
    /** @type {string | null} */ (loadItem('handover')),
  );

  const shift = h(
    'select',
    {
      'aria-label': t('handover.shift'),
      onchange: event => {
        location.hash = `#/handover?since=${event.target.value}h`;
      },
    },
    SHIFT_HOURS.map(value =>
      h(
        'option',
        { value, selected: value === hours },
        t('drill.hours', { count: value }),
      ),
    ),
  );

  const print = h(
    'button',
    { onclick: () => window.print() },
    t('alert.print'),
  );
  const page = h(
    'div',
    { class: 'handover', 'data-label': 'green' },
    h(
      'div',
      { class: 'top' },
      h('h1', t('handover.heading')),
      period,
      h('p', { class: 'buttons' }, shift, print),
    ),
    problem,
    content,
    h(
      'section',
      { class: 'notes' },
      h('h2', { id: 'notes-title' }, t('handover.notes')),
      notes,
      h('p', { class: 'hint' }, t('handover.notesHint')),
      printedNotes,
    ),
  );

  setChildren(main, page);

  function saveNotes() {
    saveItem('handover', notes.value);

    // Further lines are joined, so that the notes cannot add a page.
    const lines = notes.value.split('\n').filter(line => line.trim());
    printedNotes.textContent = [
      ...lines.splice(0, NOTES_LINES_MAX - 1),
      lines.join(' / '),
    ].join('\n');
  }

  async function load() {
    if (isClosed) return;

    const since = new Date(now() - hours * HOUR_MS).toISOString();
    try {
      const [{ data: report }, { data: feeds }] = await Promise.all([
        request('GET', '/duty', { query: { since } }),
        request('GET', '/board', { query: { since, class: 'bulk', limit: 1 } }),
      ]);
      hasFailed = false;

      const from = formatDateTime(report.since);
      const to = formatDateTime(report.at);
      patch(
        period,
        t('handover.period', { node: state.status.name, from, to }),
      );
      patch(problem);

      patch(
        content,
        alertSections(report),
        h(
          'p',
          { class: 'feeds' },
          h(
            'a',
            { href: '#/board?view=feeds' },
            t('handover.feeds', { count: feeds.total }),
          ),
        ),
        onCallSection(report.on_call),
      );
    } catch (error) {
      hasFailed = true;
      patch(problem, t('handover.failed', { reason: messageOf(error) }));
    }
  }

  // The report is expensive on a large store.
  const refresh = throttled(load, { pauseMs: 2000, factor: 20 });
  saveNotes();
  refresh();

  return {
    title: t('handover.title'),
    tab: '#/handover',
    update: ({
      alerts,
      attention,
      isClaims,
      isContacts,
      isReach,
      isStatus,
    }) => {
      if (
        alerts.size ||
        attention ||
        isClaims ||
        isContacts ||
        isReach ||
        (isStatus && hasFailed)
      ) {
        refresh();
      }
    },
    tick: refresh,
    close: () => {
      isClosed = true;
    },
  };
}
