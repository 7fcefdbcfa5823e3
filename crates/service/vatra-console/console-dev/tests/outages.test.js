import './globals.js';
import assert from 'node:assert/strict';
import { test } from 'node:test';
import {
  caveatsOf,
  formatSpan,
  lateRows,
  outageRows,
} from '../../console/js/lib/outages.js';
import state, {
  isolatedSince,
  unreachableLabel,
} from '../../console/js/lib/state.js';

const at = time => `2026-12-03T${time}:00.000Z`;

const outage = (name, from, until, group, fields) => ({
  scope: 'member',
  name,
  from: at(from),
  until: at(until),
  cause: 'no_contact',
  planned: false,
  group,
  ...fields,
});

const late = (id, direction, member, minutes, delivered_at = at('08:14')) => ({
  id,
  direction,
  member,
  delivered_at,
  delay_ms: minutes * 60000,
});

const drill = { cause: 'drill', planned: true };
const report = {
  since: at('00:00'),
  until: at('23:00'),
  complete_since: at('00:00'),
  silent_nodes: [],
  unsaved_nodes: [],
  truncated: false,
  availability: [{ scope: 'site' }, { scope: 'member' }, { scope: 'member' }],
  outages: [
    outage('kyiv', '00:00', '00:04', 1, { scope: 'site', cause: 'crashed' }),
    outage('LT', '02:10', '08:14', 2),
    outage('PL', '22:00', '22:59', 3, drill),
    outage('LT', '22:00', '23:00', 3, drill),
  ],
  late_alerts: [
    late('a', 'incoming', 'LT', 351),
    late('b', 'outgoing', 'LT', 2),
    late('b', 'outgoing', 'PL', 182),
    late('c', 'outgoing', 'LT', 5),
    late('c', 'outgoing', 'PL', 60, null),
  ],
};

test('the outages of one event are one row', () => {
  assert.deepEqual(
    outageRows(report).map(row => [
      row.who,
      row.duration,
      row.cause,
      row.isOngoing,
    ]),
    [
      ['This site', 'at least 4 min', 'Stopped without a shutdown', false],
      ['LT', '6 h 04', 'No contact', false],
      ['all members', '1 h 00', 'Drill (planned)', true],
    ],
  );
});

test('a late alert is listed apart for the members that still lack it', () => {
  assert.deepEqual(
    lateRows(report).map(row => row.text),
    [
      'From LT, late by 5 h 51',
      'To all members, late by at most 3 h 02',
      'To LT, late by at most 5 min',
      'To PL, not confirmed after 1 h 00',
    ],
  );
});

test('no outage is rounded to nothing', () => {
  assert.deepEqual([1, 59_000, 90_000_000].map(formatSpan), [
    '1 s',
    '59 s',
    '1 d 1 h',
  ]);
});

test('a report says what it lacks', () => {
  assert.deepEqual(caveatsOf(report), []);

  const [silent, incomplete, unsaved] = caveatsOf({
    ...report,
    silent_nodes: ['kyiv-2'],
    unsaved_nodes: ['kyiv-3'],
    complete_since: at('01:00'),
  });
  assert.match(silent, /^No answer from kyiv-2/);
  assert.match(incomplete, /01:00 UTC/);
  assert.match(unsaved, /cannot be saved at kyiv-3/);
});

test('time that no node has observed is named', () => {
  const unknown = [
    { from: at('01:00'), until: at('01:02') },
    { from: at('03:00'), until: at('03:10') },
  ];
  const caveats = scope =>
    caveatsOf({ ...report, availability: [{ scope, unknown }] });

  assert.deepEqual(caveats('member'), []);
  assert.match(caveats('site')[0], /lacks 12 min.*03:00 UTC to .*03:10 UTC/);
});

test('the time before the record of a new site is not a gap', () => {
  const caveats = (...later) => {
    const unknown = [{ from: report.since, until: at('09:00') }, ...later];
    const availability = [{ scope: 'site', unknown }];
    return caveatsOf({ ...report, availability, complete_since: at('09:00') });
  };

  assert.match(caveats().join(' '), /^The record begins at .*09:00 UTC\.$/);

  const [, lost] = caveats({ from: at('10:00'), until: at('10:02') });
  assert.match(lost, /lacks 2 min.*10:00 UTC to .*10:02 UTC/);
});

test('a member that was cut off before a restart is not called never seen', () => {
  const lt = { member: 'LT', reachability: 'unreachable', since: null };
  state.me = { member: 'UA' };
  state.charter = { members: [{ code: 'UA' }, { code: 'LT' }] };
  state.status = { member: 'UA', members: [lt] };
  assert.equal(unreachableLabel('LT'), 'Unreachable (never seen)');

  lt.unreachable_since = at('02:10');
  assert.match(unreachableLabel('LT'), /^Unreachable since .*02:10 UTC$/);
  assert.equal(isolatedSince(), at('02:10'));
});
