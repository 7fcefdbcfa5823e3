// Queries on the node's attention list, and the text of its items. The node alone decides what needs attention.

import state from './state.js';
import { separated, h, srOnly } from './dom.js';
import { label, rich, t } from './i18n.js';
import { textOf } from './language.js';
import { phoneLink } from './phones.js';

/** Returns the open items, most urgent first. The list is empty until it has loaded. */
export const attentionItems = () => state.attention?.items ?? [];

/** Returns the drafts that wait in the inbox, by submitter. */
export const waitingDrafts = () => state.attention?.inbox ?? [];

/** @param {Api<'WaitingDrafts'>[]} inbox */
export const draftCount = inbox =>
  inbox.reduce((sum, { drafts }) => sum + drafts, 0);

/** @param {string} id */
export const itemsOf = id => attentionItems().filter(item => item.alert === id);

/**
 * Returns the items about alerts that must be reported to `member` by phone.
 * @param {string} member
 */
export const callsTo = member =>
  attentionItems().filter(
    item => item.kind === 'undelivered' && item.member === member,
  );

/** @param {AttentionItem} item */
export const identityOf = ({ alert, key }) => `${alert} ${key}`;

/**
 * Returns the items of `next` that are news to a user who has seen `previous`.
 * @param {Api<'Attention'>} previous
 * @param {Api<'Attention'>} next
 * @param {number} previousAt The time at which `previous` was requested.
 */
export function addedItems(previous, next, previousAt) {
  const identities = new Set(previous.items.map(identityOf));
  const alerts = new Set(previous.items.map(item => item.alert));

  // When items are cleared from a truncated list, older ones take their place.
  /** @param {AttentionItem} item */
  const wasOmitted = ({ kind, alert, at }) =>
    previous.truncated &&
    kind === 'new' &&
    !alerts.has(alert) &&
    Date.parse(at) < previousAt - 60000;

  return next.items.filter(
    item => !identities.has(identityOf(item)) && !wasOmitted(item),
  );
}

/**
 * Returns whether an item has an alert that can be opened.
 * @param {AttentionItem} item
 */
export const hasContent = ({ alert, kind }) =>
  Boolean(alert) && kind !== 'removed';

/**
 * Returns the page on which to act on an item.
 * @param {AttentionItem} item
 */
export const pageOf = item =>
  hasContent(item) ? `#/alert/${item.alert}` : '#/board';

/**
 * Returns the title of an item's alert. It is translated only if the console has loaded that version of the alert.
 * @param {AttentionItem} item
 */
export function itemText({ alert, title }) {
  const loaded = state.alerts.get(alert ?? '');
  return textOf(loaded?.title === title ? loaded : { title });
}

/**
 * Describes an item in a few words, which contain no text of the alert.
 * @param {AttentionItem} item
 */
export function headline(item) {
  const member = item.member ?? item.owner;
  const severity = label('severity', item.severity);
  const status = label('alertStatus', item.status);
  const isActive = item.status === 'active';
  const fields = () =>
    (item.fields ?? []).map(field => label('field', field)).join(', ');

  switch (item.kind) {
    case 'new':
      return isActive
        ? t('attention.new', { member, severity })
        : t('attention.newButEnded', { member, status });
    case 'changed':
      return item.previous_severity
        ? t('attention.severityRaised', {
            previous: label('severity', item.previous_severity),
            severity,
          })
        : t('attention.changed', { fields: fields() });
    case 'corrected':
      return t('attention.corrected');
    case 'conflict':
      return t('attention.conflict', { fields: fields() });
    case 'removed':
      return t('attention.alertRemoved');
    case 'isolated':
      return t('attention.isolated');
    case 'uncovered':
      return t('attention.uncovered');
    case 'page_failed':
      return t('attention.pageFailed');
    case 'feed_failed':
      return t('attention.feedFailed');
    case 'node_failed':
      return t('attention.nodeFailed');
    case 'ended':
      return t('alert.inactive', { status });
    case 'reopened':
      return t('attention.reopened');
    case 'question':
      return t('attention.question', { member });
    case 'assistance':
      return t('attention.assistance', { member });
    case 'false_positive':
      return t('attention.falsePositive', { member });
    case 'over_budget':
      return t('attention.overBudget', { member });
    case 'overdue':
      return t('attention.overdue', { member });
    case 'undelivered':
      if (item.fields?.length) {
        return t('attention.requestUndelivered', { member });
      }

      return isActive
        ? t('attention.undelivered', { member })
        : t('attention.endingUndelivered', { member, status });
    default:
      return t('attention.title');
  }
}

/** @param {Api<'DiffSpan'>} span */
function diffSpan({ change, text }) {
  if (change === 'removed') {
    return h('del', srOnly(`${t('attention.removed')} `), text);
  }

  return change === 'added'
    ? h('ins', srOnly(`${t('attention.added')} `), text)
    : text;
}

/**
 * Renders the diff, the text or the number to call. Returns null if the item has none.
 * @param {AttentionItem} item
 */
export function itemDetail({ kind, diff, text, phone }) {
  if (phone) {
    return rich('attention.call', {
      number: separated(' ', phoneLink(phone, 'link'), text),
    });
  }
  if (kind === 'overdue' || kind === 'undelivered') return t('member.noPhone');
  if (diff?.length) return h('bdi', diff.map(diffSpan));
  return text ? h('bdi', text) : null;
}
