// Alarms: a sound and desktop notifications for the items of the attention list, and for a lost connection.

import state from './lib/state.js';
import { h, setChildren } from './lib/dom.js';
import {
  pageOf,
  attentionItems,
  draftCount,
  headline,
  identityOf,
  itemText,
  waitingDrafts,
} from './lib/attention.js';
import { errorLine, openDialog } from './lib/dialog.js';
import { label, rich, t } from './lib/i18n.js';
import { externalMarking, externalTitle } from './lib/marking.js';
import { getPreference, setPreference } from './lib/preferences.js';
import { pad } from './lib/time.js';

const TONE_HZ = 880;
const TONE_S = 0.35;
const TONES = 4;
/** Maximum number of notifications for one update. One more counts the remaining items. */
const NOTIFICATIONS_MAX = 3;

/** @type {AudioContext | null} */
let audio = null;

/**
 * The alarms whose latest attempt failed.
 * @type {Set<'tone' | 'notify'>}
 */
const failed = new Set();

/**
 * The notifications of this page that may still be on the screen, by tag.
 * @type {Map<string | undefined, Notification>}
 */
const notifications = new Map();

/** @param {string} name */
const isOn = name => getPreference(name) === 'on';

const canNotify = () =>
  'Notification' in window && Notification.permission === 'granted';

/** Returns true if the sound waits for the user to interact with the page, as browsers require. */
const isSuspended = () => isOn('tone') && audio?.state !== 'running';

/** Returns `off`, `on`, `suspended`, `no-sound` or `no-notifications`. */
export function alarmState() {
  if (isOn('tone') && failed.has('tone')) return 'no-sound';
  if (isSuspended()) return 'suspended';
  if (isOn('notify') && failed.has('notify')) return 'no-notifications';

  return isOn('tone') || (isOn('notify') && canNotify()) ? 'on' : 'off';
}

/**
 * Runs `raise`, and records a failure instead of throwing it, so that the other alarm and the page keep working.
 * Chrome on Android, for example, grants the permission for notifications, but cannot create one.
 * @param {'tone' | 'notify'} alarm
 * @param {() => unknown} raise
 */
async function attempt(alarm, raise) {
  failed.delete(alarm);
  try {
    await raise();
  } catch {
    failed.add(alarm);
  }
}

const resumeAudio = () =>
  attempt('tone', () => {
    audio ??= new AudioContext();
    return audio.resume();
  });

function playTone() {
  const context = audio;
  if (context?.state !== 'running') return;

  attempt('tone', () => {
    for (let index = 0; index < TONES; index += 1) {
      beep(context, context.currentTime + 1.5 * TONE_S * index);
    }
  });
}

/**
 * @param {AudioContext} audio
 * @param {number} start
 */
function beep(audio, start) {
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
 * Shows a notification that opens `hash`. Its `tag` deduplicates it across tabs.
 * @param {string} title
 * @param {string} hash
 * @param {NotificationOptions} options
 */
function notify(title, hash, options) {
  if (!isOn('notify') || !canNotify()) return;

  attempt('notify', () => {
    const notification = new Notification(title, options);
    notification.onclick = () => {
      window.focus();
      location.hash = hash;
      notification.close();
    };

    notifications.set(options.tag, notification);
    notification.onclose = () => {
      // A reminder replaces the notification with the same tag.
      if (notifications.get(options.tag) === notification) {
        notifications.delete(options.tag);
      }
    };
  });
}

/** Removes this page's notifications from the screen and from the notification centre. */
export function closeNotifications() {
  for (const notification of notifications.values()) {
    attempt('notify', () => notification.close());
  }
  notifications.clear();
}

/** @param {number} count */
const notifyCount = count =>
  notify(t('attention.count', { count }), '#/board', { tag: 'attention' });

/** Returns true if the browser's local time is within the quiet hours, which may span midnight. */
function isQuiet() {
  const from = getPreference('quiet-from') ?? '22:00';
  const to = getPreference('quiet-to') ?? '06:00';
  const at = new Date();
  const time = `${pad(at.getHours())}:${pad(at.getMinutes())}`;

  return from <= to ? from <= time && time < to : time >= from || time < to;
}

/** @param {AttentionItem} item */
const isUrgent = item => item.urgent;

/**
 * @param {AttentionItem[]} items
 * @param {boolean} [isReminder]
 */
function announceItems(items, isReminder = false) {
  if (items.some(isUrgent)) playTone();
  const due = items.filter(
    item => isUrgent(item) || (item.kind !== 'corrected' && !isQuiet()),
  );
  for (const item of due.slice(0, NOTIFICATIONS_MAX)) {
    notify(`${externalMarking(item)} ${headline(item)}`, pageOf(item), {
      body: externalTitle(item, itemText(item)),
      tag: identityOf(item),
      renotify: isReminder,
      requireInteraction: isUrgent(item),
    });
  }

  if (due.length > NOTIFICATIONS_MAX) notifyCount(attentionItems().length);
}

/**
 * Raises the enabled alarms. The items that are already open when the page loads share one notification.
 * @param {Changes} changes
 */
export function raiseAlarms(changes) {
  if (changes.isFirstAttention && attentionItems().some(isUrgent)) {
    playTone();
    notifyCount(attentionItems().length);
  }

  announceItems(changes.addedItems);
  if (changes.hasNewDrafts && !isQuiet()) {
    notify(
      t('inbox.waiting', { count: draftCount(waitingDrafts()) }),
      '#/inbox',
      { tag: 'inbox' },
    );
  }
}

let wasDisconnected = false;

/** Raises an alarm if the connection is down in two consecutive checks, since no alert can arrive in that state. */
function reportDisconnect() {
  const isDisconnected = Boolean(
    state.offlineSince || state.streamError || state.attentionError,
  );

  if (isDisconnected && wasDisconnected) {
    playTone();

    notify(
      t('notification.offlineTitle', { node: state.status.name }),
      location.hash,
      {
        body: t('notification.offlineBody'),
        tag: 'loss',
        requireInteraction: true,
      },
    );
  }

  wasDisconnected = isDisconnected;
}

/** Raises an alarm for a session that has ended, since the console shows no alerts until somebody signs in again. */
export function reportSignedOut() {
  playTone();
  notify(t('login.pageTitle'), location.hash, {
    body: t('login.expired'),
    tag: 'loss',
    requireInteraction: true,
  });
}

/** Repeats the alarms for the items that escalate, and for a lost connection. The caller decides how often. */
export function remind() {
  reportDisconnect();
  announceItems(
    attentionItems().filter(item => item.escalates),
    true,
  );
}

/**
 * Resumes suspended audio on a key press or click, then calls `onChange`.
 * @param {() => void} onChange
 */
export function resumeAudioOnInput(onChange) {
  const resume = async () => {
    if (isSuspended()) {
      await resumeAudio();
      onChange();
    }
  };

  for (const type of ['keydown', 'pointerdown']) {
    document.addEventListener(type, resume, true);
  }

  // Some browsers count the input that preceded a reload, such as a sign-in.
  resume();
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
    if (!box.checked) return;

    if (!canNotify()) {
      await attempt('notify', () => Notification.requestPermission());
    }

    // Only an attempt reveals whether the browser can show a notification.
    notify(label('alarmState', 'on'), location.hash, { tag: 'preview' });
    if (canNotify() && !failed.has('notify')) return;

    box.checked = false;
    setPreference('notify', 'off');
    setChildren(
      problem,
      failed.has('notify') ? t('alarms.unsupported') : t('alarms.blocked'),
    );
  };

  openDialog({ class: 'alarms', 'aria-labelledby': 'alarms-title' }, [
    h('h2', { id: 'alarms-title' }, t('alarms.title')),
    option('tone', t('alarms.sound'), previewTone),
    option('notify', t('alarms.notify'), requestPermission),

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
