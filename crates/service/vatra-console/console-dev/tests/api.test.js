import assert from 'node:assert/strict';
import { readFileSync } from 'node:fs';
import { test } from 'node:test';
import './globals.js';
import {
  ApiError,
  NetworkError,
  fetchAll,
  request,
  streamEvents,
} from '../../console/js/lib/api.js';

/** Makes `fetch` return the given responses in turn. Returns a function that lists the requested URLs. */
function serve(context, ...responses) {
  const fetch = context.mock.method(globalThis, 'fetch', async () =>
    responses.shift(),
  );
  return () => fetch.mock.calls.map(call => call.arguments[0]);
}

test('a list is fetched page by page with the same query', async context => {
  const urls = serve(
    context,
    Response.json({ items: [1], next: 'a b' }),
    Response.json({ items: [2], next: null }),
  );
  assert.deepEqual(
    await fetchAll('/alerts/{id}/history', { id: 'x/y', query: { limit: 1 } }),
    [1, 2],
  );

  const first = '/api/v1/alerts/x%2Fy/history?limit=1';
  assert.deepEqual(urls(), [first, `${first}&cursor=a+b`]);
});

test('a problem document becomes sentences and a top-level field', async context => {
  serve(
    context,
    Response.json(
      {
        detail: 'invalid code',
        remedy: 'use ISO 3166.',
        field: 'countries[0]',
      },
      { status: 422 },
    ),
  );

  await assert.rejects(request('POST', '/alerts'), {
    status: 422,
    field: 'countries',
    message: 'Invalid code. Use ISO 3166.',
  });
});

test('a gateway error without a problem document counts as no response', async context => {
  serve(context, new Response('Bad Gateway', { status: 502 }));
  await assert.rejects(request('GET', '/status'), NetworkError);
});

test('a stream joins split lines and characters, and drops a truncated event', async context => {
  const bytes = new TextEncoder().encode('{"id":"ї"}\n\n{"id":"b"}\n{"id":');
  serve(
    context,
    new Response(
      ReadableStream.from([...bytes].map(byte => Uint8Array.of(byte))),
    ),
  );

  const events = [];
  for await (const event of streamEvents({}, new AbortController().signal)) {
    events.push(event.id);
  }

  assert.deepEqual(events, ['ї', 'b']);
});

test('the catalogue explains every error code of the node', () => {
  const path = new URL('../../../vatra-api/openapi.json', import.meta.url);
  const { Problem } = JSON.parse(readFileSync(path, 'utf8')).components.schemas;
  const response = { status: 422, headers: new Headers() };

  for (const code of Problem.properties.code.examples) {
    assert.ok(new ApiError(response, { code }).advice, code);
  }
});
