// Somebody hears it: a tone and a notification for new flash alerts, a notification for the rest outside quiet hours.

import { h, put } from './dom.js';
import { openDialog, problemLine } from './dialog.js';
import { save, saved } from './choices.js';
import state, { TOO_LONG_MS, nameOf, unheard } from './state.js';
import { textOf } from './language.js';
import { pad } from './time.js';
import { capital } from './words.js';

const TONE_HZ = 880;
const TONE_S = .35;

let audio = null;
const isOn = name => saved(name) === 'on';
const canNotify = () => 'Notification' in window && Notification.permission === 'granted';

/** `off`, `on`, or `asleep`: browsers play nothing before the first key or press on a page. */
export function alarmState() {
  if (!isOn('tone')) return isOn('notify') && canNotify() ? 'on' : 'off';
  return audio?.state === 'running' ? 'on' : 'asleep';
}

async function wake() {
  if (!isOn('tone')) return;
  audio ??= new AudioContext();
  await audio.resume();
}

function play() {
  if (audio?.state !== 'running') return;
  const start = audio.currentTime;
  const tone = audio.createOscillator();
  const volume = audio.createGain();
  tone.frequency.value = TONE_HZ;
  // Rising and falling within hundredths of a second: without that, loudspeakers crack.
  volume.gain.setValueAtTime(0, start);
  volume.gain.linearRampToValueAtTime(.4, start + .02);
  volume.gain.setValueAtTime(.4, start + TONE_S - .05);
  volume.gain.linearRampToValueAtTime(0, start + TONE_S);
  tone.connect(volume).connect(audio.destination);
  tone.start(start);
  tone.stop(start + TONE_S);
}

function notify(alert, isAgain) {
  if (!isOn('notify') || !canNotify()) return;
  // One tag for each alert: several tabs tell it once.
  const notification = new Notification(`${capital(alert.severity)} alert from ${nameOf(alert.owner)}`,
    { body: textOf(alert).title, tag: alert.id, renotify: isAgain, requireInteraction: alert.class === 'flash' });
  notification.onclick = () => { window.focus(); location.hash = `#/alert/${alert.id}`; notification.close(); };
}

/** Whether the hour of this browser lies in the quiet hours, which may go over midnight. */
function isQuiet() {
  const [from, to] = [saved('quiet-from') ?? '22:00', saved('quiet-to') ?? '06:00'];
  const at = new Date();
  const time = `${pad(at.getHours())}:${pad(at.getMinutes())}`;
  return from <= to ? from <= time && time < to : time >= from || time < to;
}

/** Tells of alerts that have just come from others. */
export function sound(arrived, isAgain = false) {
  const alerts = arrived.filter(alert => !alert.exercise);
  const urgent = alerts.filter(alert => alert.class === 'flash');
  if (urgent.length) play();
  const rest = isOn('rest') && !isQuiet() ? alerts.filter(alert => alert.class !== 'flash') : [];
  [...urgent, ...rest].slice(0, 5).forEach(alert => notify(alert, isAgain));
}

const remindedAt = new Map();
let wasLost = false;
let lossToldAt = 0;

/** Whoever relies on the alarms has to know that none can come. */
function tellLoss() {
  const isLost = Boolean(state.lostAt || state.deafTo);
  if (!isLost) lossToldAt = 0;
  if (isLost && wasLost && Date.now() - lossToldAt >= TOO_LONG_MS) {
    lossToldAt = Date.now();
    play();
    if (isOn('notify') && canNotify()) {
      new Notification(`${state.status.name} cannot be heard`,
        { body: 'No alert would reach this desk now.', tag: 'loss', requireInteraction: true });
    }
  }
  wasLost = isLost;
}

/** Tells again, and again, of extreme alerts that nobody here acknowledges, and of a node that is gone. */
export function remind() {
  tellLoss();
  const due = unheard().filter(({ id }) => Date.now() - (remindedAt.get(id) ?? 0) >= TOO_LONG_MS);
  due.forEach(({ id }) => remindedAt.set(id, Date.now()));
  if (due.length) sound(due, true);
}

/** Runs `changed` when the alarm is switched or woken. */
export function watchAlarm(changed) {
  for (const type of ['keydown', 'pointerdown']) {
    document.addEventListener(type, async () => { if (alarmState() === 'asleep') { await wake(); changed(); } }, true);
  }
}

/** Where alarms are chosen. They hold for this browser. */
export function openAlarms(changed) {
  const problem = problemLine();
  const choice = (name, text, act) => {
    const box = h('input', { type: 'checkbox', checked: isOn(name), onchange: async () => {
      save(name, box.checked ? 'on' : 'off');
      await act?.(box);
      changed();
    } });
    return h('label', { class: 'check' }, box, text);
  };
  const hour = (name, label, usual) => h('input', {
    type: 'time', 'aria-label': label, value: saved(name) ?? usual, onchange: event => save(name, event.target.value),
  });
  const askForTone = async box => { if (box.checked) { await wake(); play(); } };
  const askForNotifications = async box => {
    put(problem);
    if (!box.checked || canNotify()) return;
    if ('Notification' in window && await Notification.requestPermission() === 'granted') return;
    box.checked = false;
    save('notify', 'off');
    put(problem, 'This browser does not allow notifications here. Allow them in its settings for this address.');
  };
  openDialog({ class: 'alarms', 'aria-labelledby': 'alarms-title' }, [
    h('h2', { id: 'alarms-title' }, 'Alarms of this browser'),
    choice('tone', 'A tone for each new flash alert', askForTone),
    choice('notify', 'A notification for each new flash alert', askForNotifications),
    choice('rest', 'A notification for other alerts, too'),
    h('p', { class: 'quiet-hours' }, 'but not from', hour('quiet-from', 'Quiet from', '22:00'), 'to',
      hour('quiet-to', 'Quiet until', '06:00')), problem,
    h('p', { class: 'hint' }, 'Extreme and severe alerts are flash alerts. This page has to stay open.'),
    h('form', { method: 'dialog' }, h('button', 'Close')),
  ]);
}
