import assert from 'node:assert/strict';
import { beforeEach, test } from 'node:test';
import { NOW, addAlert, minutesAgo, signIn } from './fixtures.js';
import { addedItems } from '../../console/js/lib/attention.js';
import { recordCall } from '../../console/js/alert/calls.js';
import { setChanges } from '../../console/js/roster/contact-draft.js';
import {
  boardHash,
  boardQuery,
  matches,
  readFilters,
} from '../../console/js/board/filters.js';
import { throttled } from '../../console/js/lib/throttle.js';
import { FILE_BYTES_MAX, fileProblem } from '../../console/js/alert/uploads.js';

const item = (alert, fields) => ({
  alert,
  key: 'new=a',
  kind: 'new',
  urgent: true,
  severity: 'extreme',
  status: 'active',
  at: minutesAgo(10),
  ...fields,
});

const alertsOf = items => items.map(({ alert }) => alert);

const callTo = (member, alert, version = 'a') =>
  item(alert, {
    kind: 'undelivered',
    action: 'call',
    key: `undelivered:${member}=${version}`,
    code: alert,
    member,
  });

beforeEach(signIn);

test('a call names the items that were shown with it', async context => {
  const written = [];
  context.mock.method(globalThis, 'fetch', async (_, { body }) => {
    written.push(JSON.parse(body));
    return Response.json({});
  });

  const calls = [
    callTo('LT', 'grid'),
    callTo('LT', 'dam'),
    callTo('PL', 'dam'),
  ];
  const isolation = item(null, { key: 'isolated=', action: 'call', calls });
  const seen = [isolation, ...calls].map(({ alert, key }) => ({ alert, key }));
  const toLT = { member: 'LT', reached: true };
  const toPL = { member: 'PL', reached: false };

  await recordCall(isolation, calls.slice(0, 2), toLT, 'Told');
  await recordCall(isolation, calls.slice(2), toPL, 'Tried');
  assert.deepEqual(written, [
    { text: 'Told', call: toLT, seen },
    { text: 'Tried', alert: 'dam', call: toPL, seen },
  ]);
});

test('an item is news if its key is, unless it only moved into a truncated list', () => {
  const items = [item('same'), item('changed')];
  const next = {
    items: [
      item('same'),
      item('changed', { key: 'new=b' }),
      item('old'),
      item('recent', { at: minutesAgo(0) }),
    ],
  };

  assert.deepEqual(
    alertsOf(addedItems({ items, truncated: false }, next, NOW)),
    ['changed', 'old', 'recent'],
  );
  assert.deepEqual(
    alertsOf(addedItems({ items, truncated: true }, next, NOW)),
    ['changed', 'recent'],
  );
});

test('filters round-trip through the URL, and invalid values are ignored', () => {
  readFilters(
    new URLSearchParams(
      'view=feeds&tlp=amber%2Bstrict&kind=nonsense&since=constructor',
    ),
  );
  assert.equal(boardHash(), '#/board?view=feeds&tlp=amber%2Bstrict');
  assert.deepEqual(
    [boardQuery().class, boardQuery().status],
    ['bulk', 'active'],
  );

  const feed = addAlert('feed', { class: 'bulk', tlp: 'amber+strict' });
  assert.deepEqual(
    [feed, { ...feed, class: 'flash' }, { ...feed, expired: true }].map(
      matches,
    ),
    [true, false, false],
  );
});

test('an edit sends only the shifts that changed', () => {
  const before = [{ id: 'kept' }, { id: 'moved', to: 1 }, { id: 'removed' }];
  const changes = after => setChanges(before, after, shift => shift.id);
  assert.deepEqual(changes([{ id: 'kept' }, { id: 'moved', to: 2 }]), {
    add: [{ id: 'moved', to: 2 }],
    remove: ['removed'],
  });
  assert.equal(changes(before), undefined);
});

test('empty and oversized files are rejected', () => {
  const sizes = [0, 1, FILE_BYTES_MAX, FILE_BYTES_MAX + 1];
  assert.deepEqual(
    sizes.map(size => fileProblem({ name: 'a', size }) === null),
    [false, true, true, false],
  );
});

test('throttled runs do not overlap, and requests during a run cause one more', async context => {
  context.mock.timers.enable({ apis: ['setTimeout'] });

  const runs = [];
  const request = throttled(() => new Promise(resolve => runs.push(resolve)), {
    pauseMs: 1000,
    factor: 0,
  });

  for (let count = 0; count < 5; count += 1) {
    request();
    context.mock.timers.tick(5000);
  }

  for (const expected of [1, 2, 2]) {
    assert.equal(runs.length, expected);
    runs.at(-1)();
    await new Promise(setImmediate);
    context.mock.timers.tick(1000);
  }
});
