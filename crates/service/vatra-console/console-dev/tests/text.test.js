import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NOW, addAlert, minutesAgo } from './fixtures.js';
import { label, t } from '../../console/js/lib/i18n.js';
import { shortcutOf } from '../../console/js/lib/keyboard.js';
import { textOf } from '../../console/js/lib/language.js';
import { parseBlocks } from '../../console/js/lib/markdown.js';
import { dialString } from '../../console/js/lib/phones.js';
import { externalTitle } from '../../console/js/lib/marking.js';
import {
  formatDuration,
  formatTime,
  localTime,
  now,
  setClock,
} from '../../console/js/lib/time.js';

test('a restricted title does not leave the page', () => {
  const titleOf = alert => externalTitle(alert, textOf(alert));
  assert.equal(titleOf(addAlert('open')), 'Substation tripped');

  for (const fields of [
    { tlp: 'amber' },
    { audience: ['LT', 'UA'] },
    { sealed: true },
  ]) {
    assert.equal(
      titleOf(addAlert('restricted', fields)),
      t('alert.restrictedTitle', { code: 'AAAA-BBBB' }),
    );
  }
});

test('an outdated translation does not replace the original', () => {
  const alert = addAlert('water', {
    title: 'НЕ ПИТИ',
    lang: 'uk',
    translations: { en: { title: 'Safe', outdated: true } },
  });
  assert.deepEqual(
    [textOf(alert).title, textOf(alert).outdated.title],
    ['НЕ ПИТИ', 'Safe'],
  );
  assert.equal(
    externalTitle(alert, textOf(alert)),
    'НЕ ПИТИ (translation out of date)',
  );
});

test('the first preferred language is shown, with the original body as a fallback', () => {
  const alert = {
    title: 'Outage',
    body: 'Text',
    lang: 'en',
    translations: { lt: { title: 'Gedimas' } },
  };

  assert.deepEqual(textOf(alert), {
    title: 'Gedimas',
    event: undefined,
    instruction: undefined,
    body: 'Text',
    lang: 'lt',
    isTranslated: true,
    isForeign: false,
  });

  assert.equal(textOf({ title: 'Awaria', lang: 'pl' }).isForeign, true);
});

test('an enum value from a newer node is shown as words', () => {
  assert.equal(label('sector', 'waste-water'), 'Waste water');
});

test('a time has a weekday or a date unless it is today', () => {
  assert.equal(formatTime(minutesAgo(5)), '11:55 UTC');
  assert.match(formatTime(minutesAgo(1440)), /^Tue.* 12:00 UTC$/);
  assert.match(formatTime(minutesAgo(7 * 1440)), /^25 Feb.* 12:00 UTC$/);
  assert.match(formatTime('2021-08-03T09:30:00Z'), /^3 Aug 2021.* 09:30 UTC$/);
  assert.equal(formatDuration(245 * 60000), '4 h 05');
});

test('a local time needs a valid time zone', () => {
  assert.deepEqual(localTime('Pacific/Auckland'), {
    time: '01:00',
    offset: 'UTC+13',
    isNight: true,
  });
  assert.deepEqual([undefined, null, 'Nowhere'].map(localTime), [
    null,
    null,
    null,
  ]);
});

test('the clock follows the node, except within the resolution of the Date header', () => {
  for (const [time, expected] of [
    [NOW + 1000, NOW],
    [Number.NaN, NOW],
    [NOW + 5000, NOW + 5000],
    [NOW, NOW],
  ]) {
    setClock(time);
    assert.equal(now(), expected);
  }
});

test('shortcuts work on Cyrillic, Lithuanian, French and Dvorak layouts', () => {
  for (const [key, code, shiftKey, expected] of [
    ['ф', 'KeyA', false, 'a'],
    ['Ф', 'KeyA', true, 'A'],
    ['.', 'Slash', false, '/'],
    [',', 'Slash', true, '?'],
    ['?', 'Digit7', true, '?'],
    ['ą', 'Digit1', false, '1'],
    ['a', 'KeyQ', false, 'a'],
    [',', 'KeyM', false, ','],
    ['l', 'KeyP', false, 'l'],
    ['Escape', 'Escape', false, 'Escape'],
  ]) {
    assert.equal(shortcutOf({ key, code, shiftKey }), expected);
  }
});

test('Markdown keeps lines, step numbers and years', () => {
  const text =
    '# Steps\r\n3. Block it.\n7) Report it.\n2021. A year\nnext line\n\n- a\n```yara\n- b\n\n```\nend';
  assert.deepEqual(parseBlocks(text), [
    { kind: 'heading', lines: [{ text: 'Steps' }] },
    {
      kind: 'numbered',
      lines: [
        { text: 'Block it.', number: 3 },
        { text: 'Report it.', number: 7 },
      ],
    },
    {
      kind: 'paragraph',
      lines: [{ text: '2021. A year' }, { text: 'next line' }],
    },
    { kind: 'bullets', lines: [{ text: 'a' }] },
    { kind: 'code', lines: [{ text: '- b' }, { text: '' }] },
    { kind: 'paragraph', lines: [{ text: 'end' }] },
  ]);
});

test('a number is dialled without separators or a national prefix, but with its extension', () => {
  assert.deepEqual(
    ['+370 (5) 555-0100', '+44 (0)20 7946 0000', '+1 555 0100, 12#'].map(
      dialString,
    ),
    ['+37055550100', '+442079460000', '+15550100,12#'],
  );
});
