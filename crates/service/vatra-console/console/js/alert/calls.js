// Recording a telephone call.
//
// The node closes every item that asks for the call, so the console first checks that the user has seen them.

import { fetchAll, request } from '../lib/api.js';
import { identityOf } from '../lib/attention.js';
import { formatList, t } from '../lib/i18n.js';
import { ownMember } from '../lib/state.js';

/** The key of an item that asks for a call is `TOPIC:MEMBER=VERSION`, with one of these topics. */
const CALL_TOPICS = ['undelivered', 'request', 'overdue'];

/**
 * Returns the items that ask for a call: one for each alert and member.
 * @param {AttentionItem[]} items
 */
export const callsIn = items =>
  items
    .filter(item => item.action === 'call')
    .flatMap(item => item.calls ?? [item]);

/** @param {{ code: string }[]} calls */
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
 * Returns the calls to `member` that the node lists now, except those `seen`.
 * @param {string} member
 * @param {AttentionItem[]} seen
 */
async function unseenCalls(member, seen) {
  const { data } = await request('GET', '/attention');
  const identities = new Set(seen.map(identityOf));

  return callsIn(data.items).filter(
    call => call.member === member && !identities.has(identityOf(call)),
  );
}

/**
 * Returns the alerts that have changed after `position`, and have closed calls to `member` of which none was `seen`.
 * @param {string} member
 * @param {AttentionItem[]} seen
 * @param {number} position
 */
async function closedUnseen(member, seen, position) {
  const changed = await fetchAll('/alerts', {
    query: { since: `${position}` },
  });
  const identities = new Set(seen.map(identityOf));

  // A closed item is no longer listed, but its key is in our response to the alert.
  return changed.filter(({ id, responses }) => {
    const cleared = responses?.[ownMember()]?.cleared ?? {};
    const keys = CALL_TOPICS.map(topic => `${topic}:${member}`)
      .filter(topic => topic in cleared)
      .map(topic => `${topic}=${cleared[topic]}`);

    const wasSeen = keys.some(key =>
      identities.has(identityOf({ alert: id, key })),
    );
    return keys.length > 0 && !wasSeen;
  });
}

/**
 * Stores desk notes. Fails, and stores none, if one records a call that would close an item other than those `seen`.
 * Returns a warning if such an item arrived after that check and was closed, or else null.
 * @param {Api<'NoteBody'>[]} notes
 * @param {AttentionItem[]} seen
 */
export async function storeNotes(notes, seen) {
  const [{ call }] = notes;
  /** @param {string | null} id */
  const covers = id => notes.some(note => !note.alert || note.alert === id);

  if (call) {
    const others = await unseenCalls(call.member, seen);
    const unseen = others.filter(item => covers(item.alert));
    if (unseen.length) throw new UnseenCallsError(call.member, unseen);
  }

  const positions = [];
  for (const body of notes) {
    const { data } = await request('POST', '/duty/notes', { body });
    positions.push(data.position);
  }
  if (!call?.reached) return null;

  // The notes are stored, so a failure here is not reported.
  const { member } = call;
  const closed = await closedUnseen(member, seen, positions[0]).catch(() => []);
  const crossed = closed.filter(alert => covers(alert.id));
  if (!crossed.length) return null;

  return t('attention.crossedCalls', { member, codes: referencesOf(crossed) });
}

/**
 * Records a call to one member about `calls`, and returns the result of `storeNotes`.
 * @param {AttentionItem[]} calls
 * @param {Api<'CallOutcome'>} call
 * @param {string} text
 */
export async function recordCall(calls, call, text) {
  const alerts = [...new Set(calls.map(item => item.alert))];

  // A note without an alert closes all calls to the member. If others must stay open, each alert needs its own note.
  if (alerts.length > 1 && !(await unseenCalls(call.member, calls)).length) {
    return storeNotes([{ text, call }], calls);
  }

  const notes = alerts.map(alert => ({ text, alert, call }));
  return storeNotes(notes, calls);
}
