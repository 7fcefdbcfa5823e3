import assert from 'node:assert/strict';
import { beforeEach, test } from 'node:test';
import { NOW, addAlert, minutesAgo, signIn } from './fixtures.js';
import { addedItems } from '../../console/js/lib/attention.js';
import { recordCall, storeNotes } from '../../console/js/alert/calls.js';
import {
  messagesToUs,
  unseenMessages,
} from '../../console/js/alert/comments.js';
import { setChanges } from '../../console/js/roster/contact-dialogs.js';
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

/** Makes `fetch` answer a GET from `resources`, by path. Returns the list to which the bodies of writes are added. */
function serve(context, resources) {
  const written = [];
  context.mock.method(globalThis, 'fetch', async (url, { method, body }) => {
    if (method !== 'GET') written.push(JSON.parse(body));
    return Response.json(resources[url.replace('/api/v1', '')] ?? {});
  });
  return written;
}

beforeEach(signIn);

test('a call is recorded only for the alerts that its row showed', async context => {
  const shown = [callTo('LT', 'grid'), callTo('LT', 'water')];
  const calls = [...shown, callTo('LT', 'rail'), callTo('PL', 'grid')];
  const items = [item(null, { kind: 'isolated', action: 'call', calls })];
  const written = serve(context, { '/attention': { items } });

  await recordCall(shown, { member: 'LT', reached: true }, 'Told');
  assert.deepEqual(alertsOf(written), ['grid', 'water']);
});

test('a call about all that a member must be told is one note', async context => {
  const shown = [callTo('LT', 'grid'), callTo('LT', 'water')];
  const items = [...shown, callTo('PL', 'rail')];
  const written = serve(context, { '/attention': { items } });
  const call = { member: 'LT', reached: true };

  await recordCall(shown, call, 'Told');
  assert.deepEqual(written, [{ text: 'Told', call }]);
});

test('a call reports the items that arrived while it was stored', async context => {
  const shown = [callTo('LT', 'grid'), callTo('LT', 'water')];
  const changed = Object.entries({
    grid: { 'undelivered:LT': 'a', 'overdue:LT': 'earlier' },
    water: { 'undelivered:LT': 'b' },
    rail: { 'undelivered:LT': 'a' },
    port: { 'undelivered:PL': 'a' },
  }).map(([id, cleared]) => ({ id, code: id, responses: { UA: { cleared } } }));
  serve(context, {
    '/attention': { items: shown },
    '/duty/notes': { position: 7 },
    '/alerts?since=7': { items: changed },
  });

  const call = { member: 'LT', reached: true };
  const warning = await recordCall(shown, call, 'Told');
  assert.match(warning, /but water and rail changed/);
});

test('a call that would close an unseen alert or version is not recorded', async context => {
  const shown = [callTo('LT', 'grid')];
  const items = [callTo('LT', 'grid', 'b'), callTo('LT', 'rail')];
  const written = serve(context, { '/attention': { items } });
  const call = { member: 'LT', reached: true };

  await assert.rejects(recordCall(shown, call, 'Told'), /about grid\./);
  await assert.rejects(storeNotes([{ text: 'Told', call }], shown), /rail/);
  assert.deepEqual(written, []);

  await storeNotes([{ text: 'Told', call }], items);
  assert.equal(written.length, 1);
});

test('a reply finds the questions and requests that arrived while it was typed', async context => {
  const first = { member: 'LT', id: '1', to: 'UA', text: 'Which firmware?' };
  const seen = messagesToUs({}, [first]);
  const request = { assistance: 'requested', assistance_text: 'Need help' };
  const comments = [
    first,
    { member: 'LT', id: '2', to: 'UA', text: 'Shall we disconnect?' },
    { member: 'LT', id: '3', text: 'We run 4.1.' },
    { member: 'PL', id: '1', to: 'UA', text: 'Any news?' },
  ];
  serve(context, {
    '/alerts/grid': { responses: { LT: request } },
    '/alerts/grid/comments': { items: comments },
  });

  const unseen = await unseenMessages('grid', 'LT', seen);
  assert.deepEqual(
    unseen.map(message => message.text),
    ['Shall we disconnect?', 'Need help'],
  );
  assert.deepEqual(
    await unseenMessages('grid', 'LT', [...seen, ...unseen]),
    [],
  );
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
