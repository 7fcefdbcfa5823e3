// Words of the data and their marks. A mark never relies on its colour: each has a shape of its own and a name.

import { h, s } from './dom.js';

export const SEVERITIES = ['extreme', 'severe', 'moderate', 'minor', 'unknown'];
export const KINDS = ['incident', 'outage', 'threat', 'vulnerability', 'campaign', 'advisory', 'request'];
export const SECTORS = ['energy', 'transport', 'communications', 'digital-infrastructure', 'ict-services', 'health',
  'banking', 'financial-markets', 'water', 'government', 'state-registries', 'elections', 'civil-defence',
  'defence-civil', 'food', 'space', 'chemical', 'nuclear', 'manufacturing', 'research', 'media', 'postal'];
export const ASSESSMENTS = ['not-affected', 'investigating', 'affected', 'contained', 'recovered'];
export const URGENCIES = ['immediate', 'expected', 'future', 'past', 'unknown'];
export const CERTAINTIES = ['observed', 'likely', 'possible', 'unlikely', 'unknown'];
export const ACTIONS = ['acknowledge-by', 'report-sightings', 'patch', 'isolate', 'monitor'];

export const plain = word => (word ?? '').replaceAll(/[-_]/g, ' ');
export const capital = word => plain(word).replace(/^./, letter => letter.toUpperCase());

/** `one alert` or `3 alerts`. */
export const counted = (count, one, many = `${one}s`) => `${count} ${count === 1 ? one : many}`;

/** Four bars, as many of them filled as the severity is high. */
export function severityMark(severity) {
  const level = { extreme: 4, severe: 3, moderate: 2, minor: 1 }[severity] ?? 0;
  const bars = [0, 1, 2, 3].map(n => s('rect',
    { x: 1 + n * 4, y: 10 - n * 3, width: 3, height: 4 + n * 3, rx: .6, class: n < level ? 'on' : 'off' }));
  return s('svg', { class: `severity ${severity}`, viewBox: '0 0 17 15', 'aria-hidden': 'true' }, bars);
}

/** TLP 2.0 label in the colours that FIRST prescribes. Its text is never translated. */
export const tlpLabel = tlp => h('span', { class: 'tlp', 'data-tlp': tlp }, `TLP:${tlp.toUpperCase()}`);

/** A lock with the codes of those who can open it. */
export const lock = audience => h('b', { class: 'tag sealed' },
  s('svg', { viewBox: '0 0 16 16', role: 'img', 'aria-label': 'sealed for' },
    s('path', { d: 'M3.5 7.5h9v6h-9zM5.5 7.5V5a2.5 2.5 0 0 1 5 0v2.5' })), audience.join(' '));

// Round: how far the message has come. Square: how the member is.
const ring = () => s('circle', { cx: 8, cy: 8, r: 5.5 });
const box = () => s('rect', { x: 2.5, y: 2.5, width: 11, height: 11, rx: 2 });
const line = d => s('path', { d });
const STEPS = {
  missing: { name: 'not there yet', draw: () => [s('circle', { cx: 8, cy: 8, r: 5.5, class: 'dash' })] },
  received: { name: 'received', draw: () => [ring()] },
  seen: { name: 'seen', draw: () => [ring(), s('circle', { cx: 8, cy: 8, r: 2.4, class: 'solid' })] },
  acknowledged: { name: 'acknowledged', draw: () => [ring(), line('M5.4 8.2l1.9 1.9 3.4-3.9')] },
  published: { name: 'published it', draw: () => [s('circle', { cx: 8, cy: 8, r: 4, class: 'solid' })] },
  investigating: { name: 'investigating',
    draw: () => [box(), line('M6.2 6.6c.1-2.1 3.7-2 3.6 0 0 1.2-1.7 1.3-1.7 2.6M8.05 11.1v.1')] },
  affected: { name: 'affected', draw: () =>
    [s('rect', { x: 1.8, y: 1.8, width: 12.4, height: 12.4, rx: 2.4, class: 'solid' }),
    s('path', { class: 'cut', d: 'M8 4.7v4.1M8 11.2v.1' })] },
  contained: { name: 'contained', draw: () =>
    [box(), s('rect', { x: 5.5, y: 5.5, width: 5, height: 5, rx: .8, class: 'solid' })] },
  recovered: { name: 'recovered', draw: () => [box(), line('M5.3 8.2l1.9 1.9 3.5-4')] },
  outside: { name: 'not a reader', draw: () => [line('M6.5 8h3')] },
  'not-affected': { name: 'not affected', draw: () => [box(), line('M5.5 8h5')] },
};
export const STEP_NAMES = Object.keys(STEPS);

export const stepMark = step => s('svg', { class: `step ${step}`, viewBox: '0 0 16 16', 'aria-hidden': 'true' },
  STEPS[step].draw());
/** The name of a mark; a word without one stands for itself. */
export const stepName = step => STEPS[step]?.name ?? plain(step);

/** How far a member is with an alert: what its people said counts before what its machines said. */
export const stepOf = ({ mark, assessment }) => (STEPS[assessment] ? assessment : mark);

export const labelled = step => h('span', { class: 'labelled' }, stepMark(step), h('span', stepName(step)));
