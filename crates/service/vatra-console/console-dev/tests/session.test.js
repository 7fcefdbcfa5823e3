import assert from 'node:assert/strict';
import { mock, test } from 'node:test';
import { setImmediate } from 'node:timers/promises';
import './globals.js';
import { authorize, request, usingSession } from '../../console/js/lib/api.js';

const lifetime = new AbortController();
const onRejected = mock.fn();
authorize('own', lifetime.signal, onRejected);

test('a page cannot get a second session', () => {
  assert.throws(() => authorize('next', lifetime.signal, onRejected));
});

test('only a 401 for the session of the page ends it', async context => {
  context.mock.method(globalThis, 'fetch', async () =>
    Response.json({}, { status: 401 }),
  );

  const other = request('DELETE', '/session', usingSession('previous'));
  await assert.rejects(other, { status: 401 });
  assert.equal(onRejected.mock.callCount(), 0);

  await assert.rejects(request('GET', '/me'), { status: 401 });
  assert.equal(onRejected.mock.callCount(), 1);
});

test('a request of an ended session is aborted and reports nothing', async context => {
  const fetch = context.mock.method(globalThis, 'fetch', async () => ({
    ok: true,
    headers: new Headers(),
    json: async () => ({ title: 'Secret' }),
  }));

  const onSettled = mock.fn();
  request('GET', '/me').then(onSettled, onSettled);
  lifetime.abort();

  // This one takes the same steps and starts later.
  await request('GET', '/me', usingSession('next'));
  await setImmediate();

  assert.equal(fetch.mock.calls[0].arguments[1].signal.aborted, true);
  assert.equal(onSettled.mock.callCount(), 0);
});
