import assert from 'node:assert/strict';
import { test } from 'node:test';
import { NOW, addAlert, minutesAgo } from './fixtures.js';
import { label, t } from '../../console/js/i18n.js';
import { textOf } from '../../console/js/language.js';
import { externalTitle } from '../../console/js/marking.js';
import { formatDuration, formatTime, localTime, now, setClock } from '../../console/js/time.js';

test('a restricted title does not leave the page', () => {
  assert.equal(externalTitle(addAlert('open')), 'Substation tripped');
  for (const fields of [{ tlp: 'amber' }, { audience: ['LT', 'UA'] }]) {
    assert.equal(externalTitle(addAlert('restricted', fields)), t('alert.restrictedTitle', { code: 'AAAA-BBBB' }));
  }
});

test('the first preferred language is shown, with the original body as a fallback', () => {
  const alert = { title: 'Outage', body: 'Text', lang: 'en', translations: { lt: { title: 'Gedimas' } } };
  assert.deepEqual(textOf(alert), { title: 'Gedimas', body: 'Text', lang: 'lt', isTranslated: true, isForeign: false });
  assert.equal(textOf({ title: 'Awaria', lang: 'pl' }).isForeign, true);
});

test('an enum value from a newer node is shown as words', () => {
  assert.equal(label('sector', 'waste-water'), 'Waste water');
});

test('a time has a weekday or a date unless it is today', () => {
  assert.equal(formatTime(minutesAgo(5)), '11:55');
  assert.match(formatTime(minutesAgo(1440)), /^Tue.* 12:00$/);
  assert.match(formatTime(minutesAgo(7 * 1440)), /^25 Feb.* 12:00$/);
  assert.equal(formatDuration(245 * 60000), '4 h 05');
});

test('a local time needs a valid time zone', () => {
  assert.deepEqual(localTime('Pacific/Auckland'), { time: '01:00', offset: 'UTC+13', isNight: true });
  assert.deepEqual([undefined, null, 'Nowhere'].map(localTime), [null, null, null]);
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
