// Alarms: a sound and a desktop notification for flash alerts, and a notification for other alerts outside quiet hours.

import state, { ESCALATION_MS, nameOf, overdueAlerts } from './state.js';
import { h, setChildren } from './dom.js';
import { errorLine, openDialog } from './dialog.js';
import { label, rich, t } from './i18n.js';
import { tlpText } from './icons.js';
import { externalTitle } from './marking.js';
import { getPreference, setPreference } from './preferences.js';
import { pad } from './time.js';

const TONE_HZ = 880;
const TONE_S = 0.35;

/** @type {AudioContext | null} */
let audio = null;
/** @param {string} name */
const isOn = name => getPreference(name) === 'on';
const canNotify = () => 'Notification' in window && Notification.permission === 'granted';

/** Returns `off`, `on` or `suspended`. Browsers suspend audio until the user interacts with the page. */
export function alarmState() {
  if (!isOn('tone')) return isOn('notify') && canNotify() ? 'on' : 'off';
  return audio?.state === 'running' ? 'on' : 'suspended';
}

async function resumeAudio() {
  if (!isOn('tone')) return;
  audio ??= new AudioContext();
  await audio.resume();
}

function playTone() {
  if (audio?.state !== 'running') return;
  const start = audio.currentTime;
  const tone = audio.createOscillator();
  const volume = audio.createGain();
  tone.frequency.value = TONE_HZ;
  // Fade in and out, or the speakers click.
  volume.gain.setValueAtTime(0, start);
  volume.gain.linearRampToValueAtTime(0.4, start + 0.02);
  volume.gain.setValueAtTime(0.4, start + TONE_S - 0.05);
  volume.gain.linearRampToValueAtTime(0, start + TONE_S);
  tone.connect(volume).connect(audio.destination);
  tone.start(start);
  tone.stop(start + TONE_S);
}

/**
 * @param {Alert} alert
 * @param {boolean} isReminder
 */
function notify(alert, isReminder) {
  if (!isOn('notify') || !canNotify()) return;
  const title = t('notification.alert', { member: nameOf(alert.owner), severity: label('severity', alert.severity) });
  // The tag deduplicates notifications across tabs.
  const notification = new Notification(`${tlpText(alert.tlp)} ${title}`, {
    body: externalTitle(alert),
    tag: alert.id,
    renotify: isReminder,
    requireInteraction: alert.class === 'flash',
  });
  notification.onclick = () => {
    window.focus();
    location.hash = `#/alert/${alert.id}`;
    notification.close();
  };
}

/** Returns true if the browser's local time is within the quiet hours, which may span midnight. */
function isQuiet() {
  const [from, to] = [getPreference('quiet-from') ?? '22:00', getPreference('quiet-to') ?? '06:00'];
  const at = new Date();
  const time = `${pad(at.getHours())}:${pad(at.getMinutes())}`;
  return from <= to ? from <= time && time < to : time >= from || time < to;
}

/**
 * Raises the enabled alarms for alerts from other members. Exercise alerts raise none.
 * @param {Alert[]} arrived
 * @param {boolean} [isReminder]
 */
export function raiseAlarm(arrived, isReminder = false) {
  const alerts = arrived.filter(alert => !alert.exercise);
  const urgent = alerts.filter(alert => alert.class === 'flash');
  if (urgent.length) playTone();
  const rest = isOn('rest') && !isQuiet() ? alerts.filter(alert => alert.class !== 'flash') : [];
  for (const alert of [...urgent, ...rest].slice(0, 5)) notify(alert, isReminder);
}

/** @type {Map<string, number>} */
const remindedAt = new Map();
let wasDisconnected = false;
let disconnectReportedAt = 0;

/** Raises an alarm if the connection is down in two consecutive checks, since no alert can arrive in that state. */
function reportDisconnect() {
  const isDisconnected = Boolean(state.offlineSince || state.streamError);
  if (!isDisconnected) disconnectReportedAt = 0;
  if (isDisconnected && wasDisconnected && Date.now() - disconnectReportedAt >= ESCALATION_MS) {
    disconnectReportedAt = Date.now();
    playTone();
    if (isOn('notify') && canNotify()) {
      new Notification(t('notification.offlineTitle', { node: state.status.name }), {
        body: t('notification.offlineBody'),
        tag: 'loss',
        requireInteraction: true,
      });
    }
  }
  wasDisconnected = isDisconnected;
}

/** Repeats the alarms for overdue alerts and for a lost connection, once per `ESCALATION_MS`. */
export function remind() {
  reportDisconnect();
  const due = overdueAlerts().filter(({ id }) => Date.now() - (remindedAt.get(id) ?? 0) >= ESCALATION_MS);
  for (const { id } of due) remindedAt.set(id, Date.now());
  if (due.length) raiseAlarm(due, true);
}

/**
 * Resumes suspended audio on a key press or click, then calls `onChange`.
 * @param {() => void} onChange
 */
export function resumeAudioOnInput(onChange) {
  const resume = async () => {
    if (alarmState() === 'suspended') {
      await resumeAudio();
      onChange();
    }
  };
  for (const type of ['keydown', 'pointerdown']) document.addEventListener(type, resume, true);
}

/**
 * Opens the alarm settings, which apply to this browser only.
 * @param {() => void} onChange
 */
export function openAlarmSettings(onChange) {
  const problem = errorLine();
  /**
   * @param {string} name
   * @param {string} text
   * @param {(box: HTMLInputElement) => Promise<void>} [onToggle]
   */
  const option = (name, text, onToggle) => {
    const box = h('input', {
      type: 'checkbox',
      checked: isOn(name),
      onchange: async () => {
        setPreference(name, box.checked ? 'on' : 'off');
        await onToggle?.(box);
        onChange();
      },
    });
    return h('label', { class: 'check' }, box, text);
  };
  /**
   * @param {string} name
   * @param {string} text
   * @param {string} fallback
   */
  const timeInput = (name, text, fallback) =>
    h('input', {
      type: 'time',
      'aria-label': text,
      value: getPreference(name) ?? fallback,
      onchange: event => setPreference(name, event.target.value),
    });
  /** @param {HTMLInputElement} box */
  const previewTone = async box => {
    if (box.checked) {
      await resumeAudio();
      playTone();
    }
  };
  /** @param {HTMLInputElement} box */
  const requestPermission = async box => {
    setChildren(problem);
    if (!box.checked || canNotify()) return;
    if ('Notification' in window && (await Notification.requestPermission()) === 'granted') return;
    box.checked = false;
    setPreference('notify', 'off');
    setChildren(problem, t('alarms.blocked'));
  };
  openDialog({ class: 'alarms', 'aria-labelledby': 'alarms-title' }, [
    h('h2', { id: 'alarms-title' }, t('alarms.title')),
    option('tone', t('alarms.sound'), previewTone),
    option('notify', t('alarms.notifyFlash'), requestPermission),
    option('rest', t('alarms.notifyOther')),
    h(
      'p',
      { class: 'quiet-hours' },
      rich('alarms.quietHours', {
        start: timeInput('quiet-from', t('alarms.quietStart'), '22:00'),
        end: timeInput('quiet-to', t('alarms.quietEnd'), '06:00'),
      }),
    ),
    problem,
    h('p', { class: 'hint' }, t('alarms.hint')),
    h('form', { method: 'dialog' }, h('button', t('common.close'))),
  ]);
}
