import assert from 'node:assert/strict';
import { beforeEach, test } from 'node:test';
import { addAlert, signIn } from './fixtures.js';
import { recordCall } from '../../console/js/alert/calls.js';
import {
  detailsOf,
  responseChanges,
} from '../../console/js/alert/response-form.js';
import { assistanceLabel } from '../../console/js/alert/response-table.js';
import { essenceOf, writeVersion } from '../../console/js/alert/versions.js';
import { ApiError } from '../../console/js/lib/api.js';
import { livePreview } from '../../console/js/lib/preview.js';

const RESPONSE = {
  impact: { text: 'Two plants', outlook: 'stable' },
  assistance: 'requested',
  assistance_text: 'Generators',
};

function changes(edits) {
  const base = detailsOf(RESPONSE);
  const draft = { base, values: { ...base, ...edits } };
  return JSON.parse(JSON.stringify(responseChanges(draft, ['water'])));
}

beforeEach(signIn);

test('a response distinguishes a cleared field from an unchanged one', () => {
  assert.deepEqual(changes({}), {});
  assert.deepEqual(changes({ impact: '' }), {
    impact: { sectors: ['water'], outlook: 'stable' },
  });
  assert.deepEqual(changes({ impact: '', outlook: '' }), { impact: null });
});

test('choosing no assistance withdraws the request with its text', () => {
  assert.deepEqual(changes({ assistance: 'none' }), {
    assistance: 'none',
    assistance_text: null,
  });
  assert.deepEqual(changes({ assistance: '' }), {
    assistance: null,
    assistance_text: null,
  });
  assert.equal(assistanceLabel({ ...RESPONSE, assistance: 'none' }), null);
});

test('a write is repeated only on a version that has nothing new to read', async () => {
  const shown = essenceOf(addAlert('a'));
  const writeAfter = fields =>
    writeVersion(
      '"1"',
      current => essenceOf(current) === shown,
      async headers => {
        if (headers['If-Match'] === '"2"') return 'written';

        const response = { status: 412, headers: new Headers({ etag: '"2"' }) };
        throw new ApiError(response, { current: addAlert('a', fields) });
      },
    );

  assert.equal(await writeAfter({ attachments: [{ name: 'a' }] }), 'written');
  await assert.rejects(writeAfter({ instruction: 'Leave' }), { status: 412 });
});

test('a call keeps its idempotency key until the node confirms it', async context => {
  const keys = [];
  context.mock.method(globalThis, 'fetch', async (_, { headers }) => {
    keys.push(headers['Idempotency-Key']);
    if (keys.length === 1) throw new TypeError('the response was lost');
    return Response.json({});
  });

  const item = { alert: 'a', key: 'undelivered:LT=a', member: 'LT' };
  const record = () =>
    recordCall(item, [item], { member: 'LT', reached: false }, 'Tried');
  await assert.rejects(record());
  await record();
  await record();

  assert.equal(keys[0], keys[1]);
  assert.notEqual(keys[1], keys[2]);
});

test('a preview discards the answer to an earlier input', async context => {
  context.mock.timers.enable({ apis: ['setTimeout'] });
  const answers = [];
  const ask = () => new Promise(resolve => answers.push(resolve));
  const preview = livePreview(ask, () => {});

  for (const tlp of ['green', 'red']) {
    preview.update({ tlp });
    context.mock.timers.tick(1000);
  }
  answers[1]('red');
  answers[0]('green');
  await new Promise(setImmediate);
  assert.equal(preview.result, 'red');

  preview.update({ tlp: 'amber' });
  assert.equal(preview.result, null);
});
