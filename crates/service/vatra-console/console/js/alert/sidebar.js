// Sidebar of the alert page: delivery status, related alerts, history and the remaining fields.

import {
  fullNameOf,
  isUnreachable,
  members,
  nameOf,
  onDuty,
  otherMembers,
  readOnlyReason,
  unreachableLabel,
} from '../lib/state.js';
import { phoneLink } from '../lib/phones.js';
import { h, separated } from '../lib/dom.js';
import { formatList, label, rich, t } from '../lib/i18n.js';
import { restriction, severityIcon, statusLabel } from '../lib/icons.js';
import { languageName } from '../lib/language.js';
import { formatDuration, formatTime } from '../lib/time.js';

/** The history shows the delivery delay of a change if it exceeds this threshold. */
const DELAY_THRESHOLD_MS = 60000;
/** The fields whose values the history shows. */
const QUOTED_FIELDS = ['title', 'instruction'];

/**
 * Renders the delivery status. `reach` is the response from `/alerts/{id}/reach`.
 * @param {Alert} alert
 * @param {Api<'Reach'> | null} reach
 */
export function deliverySection(alert, reach) {
  if (!reach) return null;

  /** @param {string} member */
  const reachOf = member => reach.members.find(item => item.member === member);

  /** @param {string} member */
  const canRead = member => reachOf(member)?.can_read;
  const recipients = otherMembers().filter(canRead);
  const blocked = (alert.audience ?? []).filter(member => !canRead(member));
  const relays = members().filter(
    member => !canRead(member) && !blocked.includes(member),
  );
  const undelivered = recipients.filter(member => !reachOf(member)?.delivered);
  const pending = undelivered.filter(member => !isUnreachable(member));
  const delivered = recipients.length - undelivered.length;

  /** @param {string} code */
  const callout = code => {
    const { next, number, tlp } = onDuty(code);
    const member = nameOf(code);

    return h(
      'p',
      { class: 'call hatch-edge', 'data-label': tlp },
      h(
        'b',
        number
          ? t('delivery.call', { member })
          : t('delivery.noPhone', { member }),
      ),
      number && phoneLink(number, 'number'),
      h(
        'small',
        separated(
          ' · ',
          next?.name ?? t('delivery.dutyDesk'),
          unreachableLabel(code),
          rich('alert.reference', { code: alert.code }),
        ),
      ),
    );
  };

  return h(
    'section',
    h('h2', t('delivery.title')),
    h('meter', {
      min: 0,
      max: recipients.length,
      value: String(delivered),
      'aria-label': t('delivery.meter'),
    }),
    h(
      'p',
      separated(
        ' ',
        rich('delivery.summary', { delivered, count: recipients.length }),
        pending.length > 0 &&
          t('delivery.pending', { members: formatList(pending.map(nameOf)) }),
      ),
    ),
    undelivered.filter(isUnreachable).map(callout),
    blocked.length > 0 &&
      h(
        'p',
        { class: 'call hatch-edge' },
        h('b', t('delivery.cannotDecrypt', { members: formatList(blocked) })),
      ),
    relays.length > 0 &&
      h(
        'p',
        { class: 'hint' },
        t('delivery.relays', { members: formatList(relays) }),
      ),
  );
}

/**
 * Renders the alerts that this one links to, and those that link to it.
 * @param {Alert} alert
 * @param {Api<'RelatedAlerts'> | null} related
 */
export function relatedSection(alert, related) {
  const items = related?.items ?? [];
  const linked = new Set([
    ...(alert.related ?? []),
    ...(alert.supersedes ?? []),
  ]);
  const unavailable = related
    ? [...linked].filter(id => !items.some(item => item.id === id)).length
    : 0;

  /** @param {Api<'RelatedAlert'>} item */
  const row = item =>
    h(
      'li',
      { 'data-label': item.tlp },
      h(
        'a',
        { class: 'link', href: `#/alert/${item.id}` },
        h('bdi', item.title),
      ),
      h(
        'small',
        severityIcon(item.severity),
        ' ',
        restriction(item),
        separated(
          ' · ',
          label('relation', item.relation),
          item.owner,
          item.status !== 'active' && label('alertStatus', item.status),
          item.code,
        ),
      ),
    );

  return h(
    'section',
    { class: 'related' },
    h('h2', t('field.related')),
    h('ul', items.map(row)),
    unavailable > 0 &&
      h(
        'p',
        { class: 'hint' },
        t('related.unavailable', { count: unavailable }),
      ),
    related?.index_behind && h('p', { class: 'hint' }, t('search.behind')),
    !readOnlyReason() &&
      h(
        'p',
        { class: 'buttons' },
        h(
          'a',
          { class: 'button', href: `#/publish?related=${alert.id}` },
          t('related.publish'),
        ),
      ),
  );
}

/**
 * Returns the field that an operation changed. An operation from a newer version has none.
 * @param {Api<'HistoryOp'>} op
 */
const fieldOf = op => (op.op === 'unknown' ? undefined : op.field);

/** @param {Api<'HistoryOp'> | undefined} op */
const writtenValue = op =>
  op?.op === 'set' || op?.op === 'add' ? op.value : undefined;

/** @param {(string | undefined)[]} fields */
const fieldLabels = fields =>
  [...new Set(fields)]
    .filter(field => field !== 'revision')
    .map(field => (field ? label('field', field) : t('history.unknownField')))
    .join(', ');

/** @param {Api<'HistoryItem'>} item */
function describeChange({ member, section, action, ops }) {
  if (!ops.length) return rich('history.changed', { member });

  const fields = ops.map(fieldOf);
  const values = Object.fromEntries(
    ops.map(op => [fieldOf(op) ?? '', writtenValue(op)]),
  );

  if (section.startsWith('part')) {
    return rich('history.changedFields', {
      member,
      fields: fieldLabels(fields),
    });
  }
  if (section === 'core') {
    const files = ops.filter(op => fieldOf(op) === 'attachments');
    const { name } = parseValue(files.at(0));

    if (
      action !== 'create' &&
      fields.every(field => field === 'attachments' || field === 'files')
    ) {
      if (files.length && files.every(op => op.op === 'remove')) {
        return rich('history.detached', { member });
      }
      if (files.length === 1 && typeof name === 'string') {
        return rich('history.attached', { member, name: h('bdi', name) });
      }

      return rich('history.changedFields', {
        member,
        fields: t('field.attachments'),
      });
    }

    return action === 'create'
      ? rich('history.published', { member })
      : rich('history.changedFields', { member, fields: fieldLabels(fields) });
  }
  if (values.received_at) return rich('history.received', { member });
  if (values.assessment) {
    return rich('history.assessed', {
      member,
      status: statusLabel(String(values.assessment)),
    });
  }
  if (values.acknowledged) return rich('history.acknowledged', { member });

  const entered = fields.filter(field => field !== 'answered');
  if (!entered.length) return rich('history.viewed', { member });
  if (entered.every(field => field === 'cleared')) {
    return rich('history.cleared', { member });
  }

  return entered.every(field => field === 'note' || field === 'comments')
    ? rich('history.commented', { member })
    : rich('history.responded', { member, fields: fieldLabels(entered) });
}

/**
 * Parses the JSON value of an operation. Another member's node may have written anything.
 * @param {Api<'HistoryOp'> | undefined} op
 * @returns {Record<string, unknown>}
 */
function parseValue(op) {
  try {
    return JSON.parse(String(writtenValue(op))) ?? {};
  } catch {
    return {};
  }
}

/**
 * Names the token behind a change, beside the unverified `name` that its request supplied.
 * @param {Api<'HistoryItem'>} item
 * @param {unknown} [name]
 */
function attribution({ member, token }, name) {
  if (!token) return null;
  return typeof name === 'string' && name !== token
    ? t('history.nameAndToken', { name, member, token })
    : t('history.token', { member, token });
}

/**
 * Describes the timeline entries that a change added. The time of the change comes from its node, unlike theirs.
 * @param {Api<'HistoryItem'>} item
 */
const timelineEvents = item =>
  item.ops
    .filter(op => fieldOf(op) === 'timeline')
    .map(parseValue)
    .filter(({ text }) => typeof text === 'string')
    .map(({ at, author, text }) => ({
      at: item.at,
      message: rich('history.timelineEntry', {
        author: typeof author === 'string' ? author : item.member,
        text: String(text),
      }),
      note: separated(
        ' ',
        attribution(item) ?? `(${item.member})`,
        typeof at === 'string' &&
          Math.abs(Date.parse(at) - Date.parse(item.at)) > DELAY_THRESHOLD_MS &&
          t('history.statedTime', { time: formatTime(at) }),
      ),
      delayMs: 0,
      isEvent: true,
    }));

/**
 * Returns the reason that was written together with the resolution or the withdrawal of an alert, if any.
 * @param {Alert} alert
 * @param {Api<'HistoryItem'>[]} items
 */
export function endingReason({ status }, items) {
  if (status !== 'resolved' && status !== 'cancelled') return undefined;

  const ending = items.findLast(
    ({ section, action, ops }) =>
      section === 'core' &&
      action !== 'create' &&
      ops.some(op => fieldOf(op) === 'status' && writtenValue(op) === status),
  );
  const { text } = parseValue(
    ending?.ops.find(op => fieldOf(op) === 'timeline'),
  );
  return typeof text === 'string' ? text : undefined;
}

/**
 * Returns the writes of the quoted fields that have had several values. After a conflict, nothing else shows the value
 * that lost.
 * @param {Api<'HistoryItem'>[]} items
 */
function quotedWrites(items) {
  const ops = items.flatMap(item => (item.section === 'core' ? item.ops : []));

  return new Set(
    QUOTED_FIELDS.flatMap(field => {
      const writes = ops.filter(op => fieldOf(op) === field);
      return writes.length > 1 ? writes : [];
    }),
  );
}

/** @param {Api<'HistoryOp'>} op */
const quotation = op =>
  h(
    'bdi',
    { class: 'written' },
    String(writtenValue(op) ?? t('common.emptyValue')),
  );

/**
 * Renders an alert's changes and timeline entries, newest first.
 * @param {Api<'HistoryItem'>[]} items
 */
export function historySection(items) {
  const quoted = quotedWrites(items);

  // Skip changes that only add timeline entries, since those entries are listed themselves.
  const changes = items
    .filter(
      item =>
        !item.ops.length || item.ops.some(op => fieldOf(op) !== 'timeline'),
    )
    .map(item => ({
      at: item.at,
      delayMs: Date.parse(item.received_at) - Date.parse(item.at),
      message: [
        describeChange(item),
        item.ops.filter(op => quoted.has(op)).map(quotation),
      ],
      note: attribution(
        item,
        parseValue(item.ops.find(op => fieldOf(op) === 'acknowledged')).by,
      ),
      isEvent: item.section === 'core',
    }));

  const events = items
    .filter(item => item.section === 'core')
    .flatMap(item => timelineEvents(item).reverse());
  const entries = [...changes, ...events].sort(
    (a, b) => Date.parse(b.at) - Date.parse(a.at),
  );

  const rows = entries.map(({ at, delayMs, message, note, isEvent }) =>
    h(
      'li',
      { class: isEvent && 'event' },
      h('time', formatTime(at)),
      h(
        'p',
        message,
        note && h('small', ' ', note),
        delayMs > DELAY_THRESHOLD_MS &&
          h(
            'small',
            ' ',
            t('history.delay', { duration: formatDuration(delayMs) }),
          ),
      ),
    ),
  );

  return (
    entries.length > 0 &&
    h(
      'section',
      h('h2', t('history.title')),
      h(
        'ol',
        { class: 'history', tabindex: 0, 'aria-label': t('history.label') },
        rows,
      ),
    )
  );
}

/**
 * Renders the remaining fields.
 * @param {Alert} alert
 */
export function detailsSection(alert) {
  /**
   * @param {string} name
   * @param {Child} value
   */
  const detail = (name, value) =>
    (Array.isArray(value) ? value.length > 0 : value) && [
      h('dt', name),
      h('dd', value),
    ];

  /**
   * @template T
   * @param {T[] | undefined} items
   * @param {(item: T) => Child} render
   */
  const lines = (items, render) =>
    (items ?? []).map(item => h('p', render(item)));

  /**
   * @param {string[] | undefined} items
   * @param {(item: string) => string} [render]
   */
  const joined = (items, render = String) =>
    (items ?? []).map(render).join(', ');

  return h(
    'section',
    h('h2', t('details.title')),
    h(
      'dl',
      detail(t('field.owner'), fullNameOf(alert.owner)),
      detail(
        t('field.sectors'),
        joined(alert.sectors, value => label('sector', value)),
      ),
      detail(t('field.countries'), joined(alert.countries)),
      detail(
        t('field.actions'),
        joined(alert.actions, value => label('action', value)),
      ),

      detail(t('field.classification'), joined(alert.classification)),
      detail(
        t('field.received_at'),
        alert.received_at && formatTime(alert.received_at),
      ),
      detail(
        t('field.effective'),
        alert.effective && formatTime(alert.effective),
      ),
      detail(t('field.expires'), alert.expires && formatTime(alert.expires)),
      detail(t('field.lang'), alert.lang && languageName(alert.lang)),
      detail(
        t('field.translations'),
        joined(Object.keys(alert.translations ?? {}), languageName),
      ),
      detail(t('field.external_id'), alert.external_id),
      detail(t('field.vulnerabilities'), joined(alert.vulnerabilities)),
      detail(
        t('field.references'),
        lines(alert.references, item => [item.id, ' ', h('small', item.url)]),
      ),
      detail(t('field.writers'), joined(alert.writers)),
      detail(t('field.id'), h('code', alert.id)),
    ),
  );
}
