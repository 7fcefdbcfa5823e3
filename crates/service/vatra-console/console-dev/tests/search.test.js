import assert from 'node:assert/strict';
import { test } from 'node:test';
import './fixtures.js';
import { liveSearch, planSearch } from '../../console/js/board/search.js';

test('only an unfinished word becomes a prefix', () => {
  assert.equal(planSearch('wiper підстанц').text, 'wiper підстанц*');
  for (const text of [
    'wiper ',
    'wip*',
    '"power grid"',
    '203.0.113[.]7',
    'wiper bad.example',
    '9f'.repeat(32),
  ]) {
    assert.equal(planSearch(text).text, text.trim());
  }
});

test('values are looked up, and a list is not a text search', () => {
  assert.deepEqual(planSearch('bad[dot]example').values, ['bad[dot]example']);
  assert.deepEqual(planSearch('wiper grid').values, []);

  assert.deepEqual(
    planSearch('a.example,::1; http://b.example/x,y, a.example'),
    {
      values: ['a.example', '::1', 'http://b.example/x,y'],
    },
  );

  const references = [
    '108m-sbxh',
    '108msbxh',
    '108m sbxh',
    '08114caf',
    'wiper',
  ];
  assert.deepEqual(
    references.map(text => planSearch(text).ids),
    [
      ['108m-sbxh'],
      ['108m-sbxh'],
      ['108m-sbxh'],
      ['08114caf', '0811-4caf'],
      [],
    ],
  );
});

test('a value is found as a sentence or a PDF spells it', () => {
  for (const [input, value] of [
    ['203.0.113.7.', '203.0.113.7'],
    ['bad.example,', 'bad.example'],
    ['bad.example:', 'bad.example'],
    ['(bad.example).', 'bad.example'],
    ['bad [.] example', 'bad[.]example'],
    ['http://bad.example/a_(b)', 'http://bad.example/a_(b)'],
  ]) {
    const { text, values } = planSearch(input);
    assert.deepEqual([text, values], [value, [value]], input);
  }

  assert.deepEqual(planSearch('a [.] example, b.example.').values, [
    'a[.]example',
    'b.example',
  ]);
  assert.equal(planSearch('2001:db8::').text, '2001:db8::');
});

test('a stale response is ignored, and a search is repeated while the index is behind', async context => {
  context.mock.timers.enable({ apis: ['setTimeout'] });

  const pending = [];
  context.mock.method(
    globalThis,
    'fetch',
    () => new Promise(resolve => pending.push(resolve)),
  );

  const respond = (requests, id, index_behind) => {
    const page = {
      items: [{ id, status: 'resolved' }],
      next: null,
      index_behind,
    };

    for (const resolve of requests) {
      resolve({ ok: true, headers: new Headers(), json: () => page });
    }

    return new Promise(setImmediate);
  };

  const search = liveSearch(() => {});
  const requestsFor = text => {
    search.setQuery({ text, scope: { status: 'active,resolved' } });
    context.mock.timers.tick(200);
    return pending.splice(0);
  };
  const older = requestsFor('old');
  const newer = requestsFor('new');

  await respond(newer, 'new', true);
  await respond(older, 'old', false);
  assert.deepEqual(
    [[...search.result.alerts.keys()], search.result.isBehind],
    [['new'], true],
  );

  context.mock.timers.tick(2000);
  await respond(pending.splice(0), 'new', false);
  assert.equal(search.result.isBehind, false);
});
