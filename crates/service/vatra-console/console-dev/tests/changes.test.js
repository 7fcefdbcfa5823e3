import assert from 'node:assert/strict';
import { test } from 'node:test';
import './fixtures.js';
import { appended, withEvent } from '../../console/js/alert/changes.js';

const history = (total, ...changes) => ({
  items: changes.map(([change, position]) => ({ change, position })),
  total,
  cursor: 'cursor',
});

test('new history is appended only if nothing known was retracted', () => {
  const known = history(2, ['a', 1], ['b', 2]);

  assert.deepEqual(
    appended(known, history(3, ['b', 2], ['c', 3])),
    history(3, ['a', 1], ['b', 2], ['c', 3]),
  );
  assert.equal(appended(known, history(2, ['c', 4])), null);
  assert.equal(appended(known, history(2, ['b', 4])), null);
});

test('an event replaces neither newer responses nor another version', () => {
  const alert = (version, second) => ({
    version: [version],
    responses: { LT: { modified_at: `2026-01-05T03:00:0${second}.000Z` } },
  });
  const shown = alert('v1', 5);

  assert.deepEqual(
    withEvent(shown, alert('v1', 6)).responses,
    alert('v1', 6).responses,
  );
  assert.equal(withEvent(shown, alert('v1', 4)), null);
  assert.equal(withEvent(shown, alert('v2', 6)), null);
  assert.equal(withEvent(shown, { version: ['v1'], responses: {} }), null);
});
