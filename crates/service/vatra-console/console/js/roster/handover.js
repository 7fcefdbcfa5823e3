// The shift handover: one row for each open incident, the desk's notes, and whom to call.

import state, { nameOf, onDuty } from '../lib/state.js';
import { h, patch, separated, setChildren } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import {
  hasContent,
  draftCount,
  headline,
  itemDetail,
} from '../lib/attention.js';
import { briefLines } from '../lib/brief.js';
import { formatAuthor, formatNumber, label, t } from '../lib/i18n.js';
import { statusLabel, restriction, severityIcon } from '../lib/icons.js';
import { callListEntry } from './contacts.js';
import { callLabel } from '../alert/calls.js';
import { noteForm } from './note-form.js';
import { shiftOutages } from './shift-outages.js';
import { textOf } from '../lib/language.js';
import { loadAlert } from '../lib/live-updates.js';
import { throttled } from '../lib/throttle.js';
import { HOUR_MS, formatDateTime, formatTime, now } from '../lib/time.js';

const SHIFT_HOURS = [8, 12, 24, 72];
const DEFAULT_HOURS = 12;

/** @param {AttentionItem} item */
const itemLine = item =>
  h(
    'p',
    { class: 'detail', 'data-label': item.tlp },
    separated(' · ', h('b', headline(item)), itemDetail(item, true)),
  );

/** @param {Api<'CalledNumber'>} called */
const calledNumber = ({ name, phone, tlp }) =>
  h(
    'span',
    { 'data-label': tlp },
    restriction({ tlp }),
    separated(', ', h('bdi', name), phone.number, phone.comment),
  );

/** @param {Api<'DeskNote'>} note */
const noteLine = ({ at, by, call, called, text, tlp }) =>
  h(
    'p',
    { class: 'detail', 'data-label': tlp },
    separated(
      ' · ',
      h('small', formatTime(at), ' ', by),
      call && h('b', callLabel(call)),
      called && calledNumber(called),
      // The text of a call without remarks only repeats its outcome.
      !(call && text === callLabel(call)) &&
        h('bdi', { class: 'note-text' }, text),
    ),
  );

/**
 * Renders a note that is not listed under an open incident. It names its alert, if it has one and that has loaded.
 * @param {Api<'DeskNote'>} note
 */
function looseNote(note) {
  const alert = state.alerts.get(note.alert ?? '');
  const line = noteLine(note);
  if (!alert) return line;

  line.append(
    ' · ',
    h(
      'a',
      { href: `#/alert/${alert.id}`, 'data-label': alert.tlp },
      h('code', alert.code),
      ' ',
      restriction(alert),
      h('bdi', textOf(alert).title),
    ),
  );
  return line;
}

/**
 * @param {Api<'DutyAlert'>} alert
 * @param {Api<'DutyReport'>} report
 */
function incidentRow(alert, { attention, notes, since }) {
  const {
    id,
    code,
    owner,
    severity,
    status,
    tlp,
    title,
    brief,
    claim,
    missing,
  } = alert;
  const remarks = separated(
    ' · ',
    formatTime(alert.received_at),
    alert.received_at >= since && t('handover.new'),
    status !== 'active' && label('alertStatus', status),
    alert.unacknowledged && h('b', t('filter.unacknowledged')),
    alert.assessment && statusLabel(alert.assessment),
    claim && t('tag.assigned', { name: formatAuthor(claim) }),
    missing.length > 0 &&
      t('attention.undelivered', { member: missing.join(' ') }),
  );

  return h(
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
        restriction({ tlp, handling: brief?.handling }),
        h('bdi', title),
      ),
      h('span', remarks),
    ),
    brief &&
      status === 'active' &&
      h('div', { class: 'detail' }, briefLines(brief)),
    attention.items
      .filter(item => item.alert === id && item.kind !== 'new')
      .map(itemLine),
    notes.filter(note => note.alert === id).map(noteLine),
  );
}

/**
 * @param {string} title
 * @param {Child[]} rows
 * @param {boolean} [isTruncated] Whether the node has more.
 */
const section = (title, rows, isTruncated = false) =>
  h(
    'section',
    h('h2', title, h('i', formatNumber(rows.length), isTruncated && '+')),
    h('ul', rows),
  );

/** @param {Api<'DutyReport'>} report */
function alertSections(report) {
  const { items, inbox = [] } = report.attention;

  return [
    h(
      'div',
      { class: 'notice' },
      items
        .filter(item => !hasContent(item))
        .map(item =>
          h(
            'p',
            { 'data-label': item.tlp },
            separated(
              ' · ',
              h('b', headline(item)),
              item.title || item.code,
              formatTime(item.at),
              itemDetail(item),
            ),
          ),
        ),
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
    section(
      t('handover.incidents'),
      report.incidents.map(alert => incidentRow(alert, report)),
      report.truncated,
    ),
  ];
}

/** @param {Api<'OnCall'>[]} contacts */
function onCallSection(contacts) {
  /** @param {Api<'OnCall'>} contact */
  const entry = ({ member, tlp, unreachable }) => {
    const { phones } = onDuty(member);
    return h(
      'li',
      { 'data-label': tlp },
      h('b', { title: nameOf(member) }, member),
      h(
        'div',
        restriction({ tlp }),
        unreachable && h('b', t('member.unreachable')),
        phones.length ? phones.map(callListEntry) : h('p', t('member.noPhone')),
      ),
    );
  };

  const listed = contacts.toSorted(
    (a, b) => Number(b.unreachable) - Number(a.unreachable),
  );

  return h(
    'div',
    { class: 'on-call' },
    section(t('handover.onCall'), listed.map(entry)),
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
  const onCall = h('div');
  const notes = h('div');
  const form = noteForm(load);
  const outages = shiftOutages(hours);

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
    outages.element,
    onCall,
    h(
      'section',
      { class: 'notes' },
      h('h2', { id: 'notes-title' }, t('handover.notes')),
      notes,
      form.element,
    ),
  );

  setChildren(main, page);

  async function load() {
    if (isClosed) return;

    const since = new Date(now() - hours * HOUR_MS).toISOString();
    try {
      const [{ data: report }, { data: feeds }] = await Promise.all([
        request('GET', '/duty', { query: { since } }),
        request('GET', '/board', { query: { since, class: 'bulk', limit: 1 } }),
      ]);
      hasFailed = false;
      form.offer(report);

      const loose = report.notes.filter(note =>
        report.incidents.every(({ id }) => id !== note.alert),
      );
      for (const id of new Set(loose.flatMap(note => note.alert ?? []))) {
        await loadAlert(id);
      }
      patch(notes, loose.map(looseNote));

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
      );
      patch(onCall, onCallSection(report.on_call));
    } catch (error) {
      hasFailed = true;
      patch(problem, t('handover.failed', { reason: messageOf(error) }));
    }
  }

  const refresh = throttled(load, { pauseMs: 2000, factor: 20 });

  refresh();
  outages.refresh();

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
      if (isStatus) outages.refresh();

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
    tick: () => {
      refresh();
      outages.refresh();
    },
    close: () => {
      isClosed = true;
    },
  };
}
