import assert from 'node:assert/strict';
import { beforeEach, test } from 'node:test';
import { addAlert, signIn } from './fixtures.js';
import {
  changesOf,
  hasDraft,
  openDraft,
  publishRequest,
  rebase,
  saveDraft,
} from '../../console/js/alert/draft.js';
import {
  allowedTlpLevels,
  recipientsOf,
  removedRecipients,
} from '../../console/js/alert/recipients.js';

beforeEach(signIn);

test('the idempotency key survives a reload and changes with the body', () => {
  const draft = openDraft();
  draft.values.title = 'First';

  const { body, key } = publishRequest(draft);
  assert.deepEqual(body, { title: 'First', kind: 'incident' });
  assert.equal(publishRequest(openDraft()).key, key);

  draft.values.title = 'Second';
  assert.notEqual(publishRequest(draft).key, key);
});

test('a patch has only the edited fields, and clears an emptied one', () => {
  const draft = openDraft('a', addAlert('a', { body: 'Text' }), '"1"');
  saveDraft(draft);
  assert.equal(hasDraft('a'), false);

  draft.values.body = '';
  draft.values.severity = 'extreme';
  assert.deepEqual(changesOf(draft), { severity: 'extreme', body: null });
});

test('a rebase keeps local edits and adopts other changes', () => {
  const draft = openDraft('a', addAlert('a'), '"1"');
  draft.values.title = 'Ours';

  const changes = rebase(
    draft,
    addAlert('a', { title: 'Theirs', severity: 'minor' }),
    '"2"',
  );
  assert.deepEqual(
    changes.map(change => [change.field, change.isClash]),
    [
      ['title', true],
      ['severity', false],
    ],
  );

  assert.deepEqual(
    [draft.etag, draft.values.severity, changesOf(draft)],
    ['"2"', 'minor', { title: 'Ours' }],
  );
});

test('a rebase keeps the additions and removals of both sides in a list', () => {
  const base = { handling: ['chatham-house'], countries: ['LT', 'PL'] };
  const draft = openDraft('a', addAlert('a', base), '"1"');
  draft.values.handling = ['chatham-house', 'encrypt-at-rest'];
  draft.values.countries = ['LT'];

  const theirs = { handling: ['pap:red'], countries: ['EE', 'LT', 'PL'] };
  const changes = rebase(draft, addAlert('a', theirs), '"2"');

  assert.deepEqual(
    changes.map(change => change.isClash),
    [false, false],
  );
  assert.deepEqual(changesOf(draft), {
    countries: ['EE', 'LT'],
    handling: ['pap:red', 'encrypt-at-rest'],
  });
});

test('an edit whose response was lost leaves nothing to send or to review', () => {
  const draft = openDraft('a', addAlert('a'), '"1"');
  Object.assign(draft.values, { title: 'Ours', countries: ['PL', 'LT'] });

  const stored = addAlert('a', { title: 'Ours', countries: ['LT', 'PL'] });
  assert.deepEqual(rebase(draft, stored, '"2"'), []);
  assert.deepEqual(changesOf(draft), {});
});

test('a related alert does not take over another draft', () => {
  const other = openDraft();
  other.values.title = 'Unrelated';
  saveDraft(other);

  const origin = new URLSearchParams({ related: 'a' });
  const { values } = openDraft(undefined, undefined, null, origin);
  assert.deepEqual([values.title, values.related], ['', ['a']]);
  assert.deepEqual(openDraft().values.related, []);
});

test('a restricted alert has no recipients until it has an audience', () => {
  assert.deepEqual(recipientsOf({ tlp: 'green', audience: [] }), [
    'LT',
    'PL',
    'EE',
  ]);
  assert.deepEqual(recipientsOf({ tlp: 'amber', audience: [] }), []);
  assert.deepEqual(
    recipientsOf({ tlp: 'amber', audience: ['@baltic', 'LT', '@unknown'] }),
    ['LT', 'EE'],
  );
});

test('a label can be raised up to the clearance but not lowered', () => {
  assert.deepEqual(allowedTlpLevels('green'), ['green', 'amber']);
});

test('sealing an open alert removes the other members', () => {
  assert.deepEqual(removedRecipients({}, { audience: ['UA', 'LT'] }), [
    'PL',
    'EE',
  ]);
  assert.deepEqual(removedRecipients({ audience: ['UA'] }, {}), []);
});
