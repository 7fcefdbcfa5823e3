import assert from 'node:assert/strict';
import { beforeEach, test } from 'node:test';
import { minutesAgo, signIn } from './fixtures.js';
import {
  pathLabel,
  settlement,
  valueLabel,
} from '../../console/js/lib/conflict-values.js';
import { merge } from '../../console/js/lib/draft.js';
import { isNational, splitExtension } from '../../console/js/lib/phones.js';
import state from '../../console/js/lib/state.js';
import { localTime } from '../../console/js/lib/time.js';
import {
  linkableShifts,
  sheetShifts,
  unstaffedShifts,
} from '../../console/js/roster/shifts.js';

const shift = (id, person, from = 60, to = -60) => ({
  id,
  person,
  from: minutesAgo(from),
  to: minutesAgo(to),
});

function addContact(id, fields) {
  const contact = { id, owner: 'UA', name: id, ...fields };
  state.contacts.set(id, contact);
  return contact;
}

beforeEach(signIn);

test('a shift is unstaffed unless it names a contact of its member that is valid then', () => {
  addContact('olena');
  addContact('foreign', { owner: 'LT' });
  addContact('leaving', { valid_until: minutesAgo(-30) });
  const shifts = [
    shift('staffed', 'olena'),
    shift('past', 'Typed', 120, 60),
    shift('typed', 'Typed'),
    shift('foreign', 'foreign'),
    shift('before', 'leaving'),
    shift('after', 'leaving', -60, -120),
  ];

  const unstaffed = unstaffedShifts(addContact('desk', { shifts }));
  assert.deepEqual(
    unstaffed.map(({ id }) => id),
    ['typed', 'foreign', 'after'],
  );
});

test('a typed name is linked whatever its apostrophe, unless two contacts have it', () => {
  addContact('mariana', { name: 'Марʼяна Коваль' });
  addContact('first', { name: 'Taras' });
  addContact('second', { name: 'Taras' });
  const shifts = [shift('a', "Мар'яна  коваль"), shift('b', 'Taras')];

  assert.deepEqual(linkableShifts(addContact('desk', { shifts })), [
    shift('a', 'mariana'),
  ]);
});

test('the sheet has the shifts of three days in order, and marks a swap', () => {
  const shifts = [
    shift('swap', 'olena', 30, -30),
    shift('rota-1', 'olena'),
    shift('later', 'olena', -5000, -6000),
  ];
  addContact('desk', { shifts });

  assert.deepEqual(
    sheetShifts('UA').map(row => [row.shift.id, row.isSwap]),
    [
      ['rota-1', false],
      ['swap', true],
    ],
  );
});

test('the local times of a shift follow a change of daylight saving time', () => {
  const times = ['2026-10-24T17:00:00Z', '2026-10-25T06:00:00Z'].map(at =>
    localTime('Europe/Kyiv', Date.parse(at)),
  );

  assert.deepEqual(
    times.map(({ time, offset }) => `${time} ${offset}`),
    ['20:00 UTC+3', '08:00 UTC+2'],
  );
});

test('a conflict is settled in the form that its field takes', () => {
  const area = { description: 'Left/right bank' };
  for (const [path, value, patch] of [
    ['title', '{"a":1}', { title: '{"a":1}' }],
    ['hours', '[]', { hours: [] }],
    [
      'translations/uk',
      '{"title":"Так"}',
      { translations: { uk: { title: 'Так' } } },
    ],
    ['areas/Left/right bank', JSON.stringify(area), { areas: { add: [area] } }],
    ['areas/Left/right bank', null, { areas: { remove: [area.description] } }],
  ]) {
    assert.deepEqual(settlement(path, value), patch);
  }
});

test('a structured value is shown as text', () => {
  addContact('olena', { name: 'Olena' });

  assert.equal(pathLabel('translations/uk'), 'Translations: Ukrainian');
  assert.equal(
    valueLabel('translations/uk', '{"title":"Так","source":"3f"}'),
    'Так',
  );
  assert.equal(
    valueLabel('shifts/a', JSON.stringify(shift('a', 'olena'))),
    'Olena · 11:00 UTC – 13:00 UTC · Primary',
  );
  assert.equal(
    valueLabel(
      'indicators/i1',
      '{"iid":"i1","type":"domain","value":"a.example"}',
    ),
    'a[.]example\nDetection\ndomain',
  );
});

test('an extension is separated from its number', () => {
  const number = '+380 44 555-0100';
  for (const suffix of [
    ' ext. 12',
    'x12',
    ';ext=12',
    ', дод. 12',
    ' (вн. 12)',
  ]) {
    assert.deepEqual(splitExtension(number + suffix), {
      number,
      extension: '12',
    });
  }
  assert.equal(splitExtension('+380\u00a044 555\u20110100').number, number);
  assert.deepEqual([number, '(044) 555 0100', '0038044', ''].map(isNational), [
    false,
    true,
    true,
    false,
  ]);
});

test('rows merge by their ID, and clash only in the same field', () => {
  const [a, b, c] = ['a', 'b', 'c'].map(id => ({ id, from: 1, to: 2 }));
  const merged = (ours, theirs) => {
    const draft = { base: { rows: [a, b] }, values: { rows: ours } };
    const isClash = merge(draft, { rows: theirs }).some(it => it.isClash);
    return [draft.values.rows, isClash];
  };
  const later = { ...a, to: 3 };

  assert.deepEqual(merged([later, b], [{ ...a, from: 0 }, c]), [
    [{ ...later, from: 0 }, c],
    false,
  ]);
  assert.deepEqual(merged([later, b], [{ ...a, to: 4 }, b]), [
    [later, b],
    true,
  ]);
  assert.deepEqual(merged([b, a], [a, b, c]), [[b, a, c], false]);
  assert.deepEqual(merged([later, b], [b]), [[b, later], true]);
  assert.deepEqual(merged([b], [later, b]), [[b], true]);
});
