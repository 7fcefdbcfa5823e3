// Recording a telephone call.
//
// The node closes every item that asks for the call, so the console first checks that the user has seen them.

import { request } from '../lib/api.js';
import { identityOf } from '../lib/attention.js';
import { formatList, t } from '../lib/i18n.js';

/**
 * Returns the items that ask for a call: one for each alert and member.
 * @param {AttentionItem[]} items
 */
export const callsIn = items =>
  items
    .filter(item => item.action === 'call')
    .flatMap(item => item.calls ?? [item]);

/** @param {AttentionItem[]} calls */
export const referencesOf = calls =>
  formatList([...new Set(calls.map(call => call.code))]);

/** The refusal to record a call that would close items that the user has not seen. */
export class UnseenCallsError extends Error {
  /**
   * @param {string} member
   * @param {AttentionItem[]} calls
   */
  constructor(member, calls) {
    super(t('attention.unseenCalls', { member, codes: referencesOf(calls) }));
    this.calls = calls;
  }
}

/**
 * Stores desk notes. Fails, and stores none, if one records a call that would close an item other than those `seen`.
 * @param {Api<'NoteBody'>[]} notes
 * @param {AttentionItem[]} seen
 */
export async function storeNotes(notes, seen) {
  const member = notes[0].call?.member;
  if (member) {
    const { data } = await request('GET', '/attention');
    const identities = new Set(seen.map(identityOf));

    const unseen = callsIn(data.items).filter(
      call =>
        call.member === member &&
        notes.some(note => !note.alert || note.alert === call.alert) &&
        !identities.has(identityOf(call)),
    );
    if (unseen.length) throw new UnseenCallsError(member, unseen);
  }

  for (const body of notes) {
    await request('POST', '/duty/notes', { body });
  }
}

/**
 * Records a call to one member about `calls`. Each alert gets a note of its own, so the items of any other stay open.
 * @param {AttentionItem[]} calls
 * @param {Api<'CallOutcome'>} call
 * @param {string} text
 */
export function recordCall(calls, call, text) {
  const alerts = [...new Set(calls.map(item => item.alert))];
  const notes = alerts.map(alert => ({ text, alert, call }));
  return storeNotes(notes, calls);
}
