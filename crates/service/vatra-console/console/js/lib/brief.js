// The brief of an alert: what a person must know before acting on it. Every card and dialog that acts on alerts shows
// them with this component, so that none can omit a dispute or a restriction.

import { h, separated } from './dom.js';
import { label, t } from './i18n.js';
import {
  handlingBadges,
  outdatedTag,
  severityIcon,
  tlpBadge,
} from './icons.js';
import { textOf } from './language.js';
import { markdown } from './markdown.js';
import { formatPeriod } from './time.js';

/** Maximum number of areas that a brief names. */
const AREAS_MAX = 8;

/**
 * Returns the brief of exactly this version of an alert. Unlike the node's own, its text is complete and in the user's
 * language. It follows `vatra_schema::brief`.
 * @param {Alert} alert
 * @returns {AlertBrief}
 */
export function briefOf(alert) {
  const { id, code, owner, status, severity, tlp, handling, conflicts } = alert;
  const text = textOf(alert);

  // Writers who give no instruction put their orders into the body. An import has no such orders.
  const hasInstruction = alert.instruction || conflicts.instruction;
  const field = hasInstruction || alert.external_id ? 'instruction' : 'body';
  const others = status === 'active' ? (conflicts[field]?.slice(1) ?? []) : [];

  return {
    id,
    code,
    owner,
    status,
    severity,
    tlp,
    handling,
    text,
    areas: areaNames(alert, text),
    onset: alert.onset,
    expires: alert.expires,
    instruction: others.length ? text[field] : text.instruction,
    disputed_instructions: others.map(value => String(value ?? '')),
    cancel_disputed: alert.cancel_disputed,
  };
}

/**
 * @param {Alert} alert
 * @param {AlertText} text
 */
function areaNames({ areas = [], translations = {} }, { lang }) {
  const translated = new Map(
    Object.entries(translations[lang ?? '']?.areas ?? {}),
  );
  const names = areas
    .slice(0, AREAS_MAX)
    .map(({ description }) => translated.get(description) ?? description)
    .join('; ');

  const count = areas.length - AREAS_MAX;
  return count > 0 ? t('brief.moreAreas', { names, count }) : names;
}

/**
 * Returns whether a brief tells the reader to do something, or warns of a dispute.
 * @param {AlertBrief} brief
 */
export const hasOrders = brief =>
  Boolean(
    brief.instruction ||
      brief.disputed_instructions?.length ||
      brief.cancel_disputed,
  );

/**
 * Renders the place, the times, the dispute and the orders of an alert, each on its own line.
 * @param {Omit<Api<'Brief'>, 'title'>} brief
 */
export function briefLines(brief) {
  const { areas, cancel_disputed, disputed_instructions: others = [] } = brief;
  const period = formatPeriod(brief);

  /** @param {...Child} children */
  const line = (...children) => h('div', { class: 'brief-line' }, children);

  /** @param {string} text */
  const orders = text => h('div', { class: 'markdown' }, markdown(text));

  return [
    (areas || period) &&
      line(h('small', separated(' · ', areas && h('bdi', areas), period))),
    cancel_disputed &&
      line(h('b', { class: 'tag warn' }, t('brief.disputedEnding'))),
    others.length > 0 &&
      line(h('b', { class: 'tag warn' }, t('brief.disputedInstruction'))),
    brief.instruction && line(orders(brief.instruction)),
    ...others.map(other =>
      line(
        h('b', t('brief.otherInstruction')),
        orders(other || t('common.emptyValue')),
      ),
    ),
  ].filter(Boolean);
}

/**
 * Renders an alert's identity and marking, followed by its lines.
 * @param {AlertBrief} brief
 */
export function alertBrief(brief) {
  const { id, code, owner, status, severity, tlp, text } = brief;

  return h(
    'div',
    { class: 'brief', 'data-key': id, 'data-label': tlp },
    h(
      'p',
      { class: 'brief-title' },
      severityIcon(severity),
      ' ',
      h('b', h('bdi', { lang: text.lang }, text.title)),
      outdatedTag(text),
    ),
    h(
      'p',
      tlpBadge(tlp),
      ' ',
      handlingBadges(brief),
      h(
        'small',
        separated(
          ' · ',
          status !== 'active' && h('b', label('alertStatus', status)),
          label('severity', severity),
          owner,
          h('code', code),
        ),
      ),
    ),
    briefLines(brief),
  );
}

/**
 * Renders what a dialog acts on, in a region that scrolls so that the buttons stay on the screen.
 * @param {Child} briefs
 */
export const coveredAlerts = briefs =>
  h(
    'section',
    { class: 'covered', tabindex: 0, 'aria-label': t('brief.label') },
    briefs,
  );
