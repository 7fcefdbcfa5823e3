import assert from 'node:assert/strict';
import { beforeEach, test } from 'node:test';
import { addAlert, minutesAgo, signIn } from './fixtures.js';
import { describeSkipped } from '../../console/js/alert/acknowledge-all.js';
import { callBrief, headline } from '../../console/js/lib/attention.js';
import { briefOf } from '../../console/js/lib/brief.js';
import { textOf } from '../../console/js/lib/language.js';
import state, { isolatedSince } from '../../console/js/lib/state.js';

function orders(fields) {
  const brief = briefOf(addAlert('a', fields));
  return [brief.instruction, ...brief.disputed_instructions];
}

beforeEach(signIn);

test('a brief has every disputed instruction of an active alert', () => {
  const conflicts = { instruction: ['Stay', 'Leave', null] };
  const disputed = { instruction: 'Stay', conflicts };

  assert.deepEqual(orders(disputed), ['Stay', 'Leave', '']);
  assert.deepEqual(orders({ ...disputed, status: 'resolved' }), ['Stay']);
});

test('a disputed body counts as orders unless there are others, or it is imported', () => {
  const disputed = { body: 'Stay', conflicts: { body: ['Stay', 'Leave'] } };

  assert.deepEqual(orders(disputed), ['Stay', 'Leave']);
  assert.deepEqual(orders({ ...disputed, instruction: 'Wait' }), ['Wait']);
  assert.deepEqual(orders({ ...disputed, external_id: 'x' }), [undefined]);
});

test('a brief has the whole text in the language of the user', () => {
  const instruction = 'Likite namuose. '.repeat(200);
  const lt = { title: 'Nuotėkis', instruction, areas: { Kyiv: 'Kijevas' } };
  const brief = briefOf(
    addAlert('a', {
      lang: 'en',
      instruction: 'Stay',
      areas: [{ description: 'Kyiv' }, { description: 'Lviv' }],
      translations: { lt },
    }),
  );

  assert.deepEqual(
    [brief.text.title, brief.instruction, brief.areas],
    ['Nuotėkis', instruction, 'Kijevas; Lviv'],
  );
});

test('a call shows the label and the orders of its alert, not those of its number', () => {
  const call = { alert: 'a', tlp: 'amber', title: 'Leak', text: 'Night line' };
  assert.equal(callBrief(call).instruction, undefined);

  addAlert('a', { instruction: 'Stay' });
  const { tlp, instruction } = callBrief(call);
  assert.deepEqual([tlp, instruction], ['green', 'Stay']);
});

test('every skipped alert is named', () => {
  const items = ['a', 'b', 'c'].map(id => ({
    alert: id,
    code: id.toUpperCase(),
  }));
  const skipped = [
    { alert: 'a', reason: 'changed' },
    { alert: 'b', reason: 'ended' },
    { alert: 'c', reason: 'changed' },
  ];

  assert.deepEqual(describeSkipped(skipped, items), [
    'Skipped A and C: changed.',
    'Skipped B: ended.',
  ]);
});

test('an alert that has expired is not announced as if it applied', () => {
  const item = {
    kind: 'new',
    owner: 'LT',
    severity: 'severe',
    status: 'active',
  };
  const expiring = minutes =>
    headline({ ...item, brief: { expires: minutesAgo(minutes) } });

  assert.equal(expiring(-1), 'New alert from LT (Severe)');
  assert.equal(expiring(1), 'New alert from LT, no longer active: Expired');
});

test('a reader can choose the original or any translation', () => {
  const translations = {
    lt: { title: 'lt' },
    pl: { title: 'pl' },
    'en-US': { title: 'en-US' },
  };
  const alert = addAlert('a', { lang: 'en-GB', title: 'en-GB', translations });

  for (const tag of ['en-GB', 'en-US', 'lt', 'pl']) {
    assert.equal(textOf(alert, [tag]).title, tag);
  }
});

test('an isolation begins when the last member is lost', () => {
  const [ee, lt] = state.status.members;
  ee.since = minutesAgo(600);
  lt.since = minutesAgo(5);

  assert.equal(isolatedSince(), minutesAgo(5));
});
