import assert from 'node:assert/strict';
import { test } from 'node:test';
import './globals.js';
import {
  alarmState,
  reportSignedOut,
  resumeAudioOnInput,
} from '../../console/js/alarm.js';
import {
  getPreference,
  setPreference,
} from '../../console/js/lib/preferences.js';

class Unsupported {
  static permission = 'granted';

  constructor() {
    throw new TypeError('Illegal constructor');
  }
}

Object.assign(globalThis, {
  window: globalThis,
  location: { hash: '' },
  localStorage: null,
  Notification: Unsupported,
  AudioContext: Unsupported,
});

test('a preference applies even if it cannot be stored', () => {
  setPreference('theme', 'dark');

  assert.equal(getPreference('theme'), 'dark');
});

test('a failing notification is reported instead of thrown', () => {
  setPreference('notify', 'on');
  reportSignedOut();

  assert.equal(alarmState(), 'no-notifications');
});

test('a failing sound is reported instead of thrown', async () => {
  setPreference('tone', 'on');

  const listeners = new Map();
  document.addEventListener = (type, listener) => listeners.set(type, listener);
  resumeAudioOnInput(() => {});
  await listeners.get('keydown')();

  assert.equal(alarmState(), 'no-sound');
});
