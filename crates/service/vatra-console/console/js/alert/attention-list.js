// The attention list with its actions, on the board and on the page of an alert.

import { SEVERITIES } from '../lib/enums.js';
import state, { isObserver, ownMember, readOnlyReason } from '../lib/state.js';
import { required, h, patch } from '../lib/dom.js';
import { acknowledgeAll, unacknowledgedCount } from './acknowledge-all.js';
import { recordCall, referencesOf } from './calls.js';
import { acknowledgement, respondIfUnchanged } from './dialogs.js';
import { messageOf, request } from '../lib/api.js';
import {
  callDetail,
  callsByMember,
  hasContent,
  pageOf,
  attentionItems,
  headline,
  identityOf,
  itemDetail,
  itemText,
  itemsOf,
  waitingDrafts,
} from '../lib/attention.js';
import { guardClicks, guardedButton } from '../lib/click-guard.js';
import { formatNumber, t } from '../lib/i18n.js';
import { outdatedTag, restriction, severityIcon } from '../lib/icons.js';
import { refreshAttention } from '../lib/live-updates.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';

/** Number of alerts that the board lists at first, and that "Show more" adds. */
const ALERTS_STEP = 20;

/**
 * Clears items of one alert for the whole member. An item that has changed since it was read stays in the list.
 * @param {AttentionItem[]} items
 */
export function clearItems(items) {
  const [{ alert: id }] = items;
  const body = { keys: items.map(item => item.key) };

  return id && hasContent(items[0])
    ? request('POST', '/alerts/{id}/attention/clear', { id, body })
    : request('POST', '/attention/clear', { body });
}

const canRespond = () => !readOnlyReason() && !isObserver(ownMember());

/** @param {AttentionItem} item */
const groupOf = ({ alert, key }) => alert ?? key;

/** @type {Record<string, string>} */
const SITE_PAGES = {
  isolated: '#/mesh',
  uncovered: '#/roster',
  no_pager_address: '#/integrations',
  page_failed: '#/integrations',
  feed_failed: '#/integrations',
  node_failed: '#/mesh',
  pages_held: '#/mesh',
  wrong_clock: '#/mesh',
};

/**
 * Renders the items of one alert.
 * @param {AttentionItem[]} items
 * @param {HTMLElement} container Receives the focus when a button is about to disappear.
 * @param {(member: string) => void} onReply
 * @param {boolean} isOnAlertPage That page has its own controls to acknowledge and to settle a conflict.
 */
function itemList(items, container, onReply, isOnAlertPage) {
  /**
   * @param {string} text
   * @param {AttentionItem[]} targets
   * @param {() => void} action
   */
  const button = (text, targets, action) =>
    guardedButton(
      {
        'aria-label': `${text}: ${[targets[0].member, targets[0].code].join(' ').trim()}`,
        subject: [text, ...new Set(targets.map(identityOf))].join(),
        action,
      },
      text,
    );

  /** @param {Promise<string>} outcome The message to show once the write has succeeded. */
  const act = async outcome => {
    container.focus({ preventScroll: true });
    toast(await outcome.catch(messageOf));
    refreshAttention();
  };

  /** @param {AttentionItem} item */
  const clear = item =>
    act(clearItems([item]).then(() => t('attention.cleared', { count: 1 })));

  /** @param {AttentionItem} item */
  const acknowledge = item => {
    const shown = new Set(items.map(identityOf));

    const isAsShown = async () => {
      const { data } = await request('GET', '/attention');
      return data.items.every(
        other => other.alert !== item.alert || shown.has(identityOf(other)),
      );
    };

    const writing = respondIfUnchanged(
      required(item.alert),
      acknowledgement(),
      isAsShown,
    );

    const { title } = itemText(item);
    return act(writing.then(() => t('response.acknowledged', { title })));
  };

  /**
   * Renders the buttons that record a call to the member of `calls`.
   * @param {AttentionItem} item
   * @param {AttentionItem[]} calls
   */
  const callButtons = (item, calls) =>
    [true, false].map(reached => {
      const member = required(calls[0].member);
      const outcome = reached
        ? t('handover.reached', { member })
        : t('handover.notReached', { member });

      // The row can have gained an alert during the call, so the confirmation says what was recorded.
      const confirmation = `${outcome}: ${referencesOf(calls)}`;
      const record = async () => {
        await recordCall(item, calls, { member, reached }, outcome);
        return confirmation;
      };

      return button(
        reached ? t('attention.reached') : t('attention.notReached'),
        [...calls, item, ...(item.calls ?? [])],
        () => act(record()),
      );
    });

  /** @param {AttentionItem} item */
  const closingButton = item => {
    switch (item.action) {
      case 'acknowledge':
        return (
          !isOnAlertPage &&
          button(t('alert.acknowledge'), items, () => acknowledge(item))
        );
      case 'reply':
        return button(t('comments.reply'), [item], () =>
          onReply(required(item.member)),
        );
      case 'settle':
        return (
          !isOnAlertPage &&
          h('a', { class: 'button', href: pageOf(item) }, t('attention.settle'))
        );
      default:
        return button(t('attention.clear'), [item], () => clear(item));
    }
  };

  /**
   * @param {AttentionItem} item
   * @param {AttentionItem[]} calls
   */
  const callRow = (item, calls) =>
    h(
      'div',
      {
        class: 'call-row',
        'data-key': calls[0].member,
        'data-member': calls[0].member,
      },
      h('p', callDetail(calls)),
      canRespond() && h('p', { class: 'buttons' }, callButtons(item, calls)),
    );

  /**
   * Says when paused calls page again. In an isolation, one button stops them all: the telephones may be down too.
   * @param {AttentionItem} item
   */
  const pagingRow = item => {
    const pauses = (item.calls ?? [item]).map(call => call.paused_until);
    const [resumesAt] = pauses.filter(Boolean).sort();
    const canStop =
      item.kind === 'isolated' && (item.urgent || resumesAt) && canRespond();

    return h(
      'p',
      { class: 'buttons' },
      canStop &&
        button(t('attention.stopPaging'), [item, ...(item.calls ?? [])], () =>
          clear(item),
        ),
      resumesAt &&
        h('small', t('attention.pagesResume', { time: formatTime(resumesAt) })),
    );
  };

  /** @param {AttentionItem} item */
  const row = item => {
    const isCall = item.action === 'call';
    const isAlertShown = isOnAlertPage || item !== items.find(it => it.brief);
    const detail = !isCall && itemDetail(item, isAlertShown);
    const action = canRespond() && !isCall && closingButton(item);

    return h(
      'li',
      { 'data-key': item.key, 'data-kind': item.kind },
      h(
        'p',
        { class: 'reason-line' },
        h('b', headline(item)),
        ' ',
        h('small', formatTime(item.at)),
      ),
      isCall && pagingRow(item),
      isCall && callsByMember(item).map(calls => callRow(item, calls)),
      detail && h('p', { class: 'detail' }, detail),
      action && h('p', { class: 'buttons' }, action),
    );
  };

  return h('ul', items.map(row));
}

/**
 * Creates the list for the page of an alert. It is hidden while the alert has no items.
 * @param {string} id
 * @param {(member: string) => void} onReply
 */
export function alertAttention(id, onReply) {
  const element = h('section', {
    class: 'attention own',
    tabindex: -1,
    hidden: true,
  });

  function render() {
    // The header already asks for the first acknowledgement, so a lone item of that kind would only repeat it.
    const items = itemsOf(id);
    element.hidden = items.every(
      item => item.kind === 'new' && item.status === 'active',
    );

    patch(
      element,
      !element.hidden && [
        h('h2', t('attention.title')),
        itemList(items, element, onReply, true),
      ],
    );
  }

  return { element, render };
}

/** @param {Api<'WaitingDrafts'>} waiting */
const submitter = ({ by, drafts, since }) =>
  h(
    'li',
    h(
      'a',
      { class: 'link', href: `#/inbox?by=${encodeURIComponent(by)}` },
      t('inbox.waitingFrom', { count: drafts, name: by }),
    ),
    h('small', formatTime(since)),
  );

/** Creates the list for the board, grouped by alert. */
export function attentionPanel() {
  const element = h('section', {
    class: 'attention panel',
    tabindex: 0,
    'aria-labelledby': 'attention-title',
  });
  let limit = ALERTS_STEP;
  /** @type {string[]} */
  let order = [];
  let isPointerInside = false;
  let isAcknowledging = false;

  async function onAcknowledgeAll() {
    if (isAcknowledging) return;

    isAcknowledging = true;
    const message = await acknowledgeAll().catch(messageOf);
    isAcknowledging = false;

    if (message) toast(message);
    refreshAttention();
  }

  /** @param {AttentionItem[]} items */
  function group(items) {
    const [{ alert: id, kind, code, severity, owner, sealed, handling }] =
      items;
    const text = itemText(items[0]);

    /** @param {string} member */
    const reply = member => {
      location.hash = `#/alert/${id}?reply=${member}`;
    };

    return h(
      'article',
      { class: severity, 'data-key': groupOf(items[0]), 'data-alert': id },
      h(
        'h3',
        id && severityIcon(severity),
        h(
          'a',
          { href: SITE_PAGES[kind] ?? pageOf(items[0]) },
          h('small', owner),
          ' ',
          h('bdi', { lang: text.lang }, text.title || code),
        ),
      ),
      (text.outdated || sealed || handling) &&
        h('p', restriction(items[0]), outdatedTag(text)),
      itemList(items, element, reply, false),
    );
  }

  function render() {
    const items = attentionItems();

    // Among equally urgent alerts, new ones come last. The board lists them too, but not a question or a diff.
    const sorted = items.toSorted(
      (a, b) =>
        Number(b.urgent) - Number(a.urgent) ||
        Number(hasContent(a)) - Number(hasContent(b)) ||
        SEVERITIES.indexOf(a.severity) - SEVERITIES.indexOf(b.severity) ||
        Number(a.kind === 'new') - Number(b.kind === 'new'),
    );
    const ids = [...new Set(sorted.map(groupOf))];

    // New alerts go last while the user points at the list, so that they cannot move a button under the pointer.
    order = isPointerInside
      ? [...new Set([...order.filter(id => ids.includes(id)), ...ids])]
      : ids;

    const showMore = () => {
      limit += ALERTS_STEP;
      render();
    };

    element.setAttribute('aria-busy', String(!state.attention));
    patch(
      element,
      h(
        'h2',
        { id: 'attention-title' },
        t('attention.title'),
        items.length > 0 && h('i', formatNumber(items.length)),
      ),
      h(
        'div',
        canRespond() &&
          unacknowledgedCount(items) > 1 &&
          h(
            'button',
            { id: 'acknowledge-all', onclick: onAcknowledgeAll },
            t('attention.acknowledgeAll'),
          ),
        state.attentionError &&
          h(
            'p',
            { class: 'problem' },
            t('attention.failed', { reason: state.attentionError }),
          ),
        state.attention?.truncated &&
          h('p', { class: 'stale' }, t('attention.truncated')),
        !items.length &&
          !waitingDrafts().length &&
          !state.attentionError &&
          h(
            'p',
            { class: 'hint' },
            state.attention ? t('attention.empty') : t('common.loading'),
          ),
      ),
      h(
        'div',
        order
          .slice(0, limit)
          .map(id => group(items.filter(item => groupOf(item) === id))),
      ),
      order.length > limit &&
        h(
          'button',
          { 'data-key': 'more', onclick: showMore },
          t('attention.more', { count: order.length - limit }),
        ),
      waitingDrafts().length > 0 &&
        h(
          'article',
          { class: 'waiting', 'data-key': 'waiting' },
          h('h3', t('inbox.title')),
          h('ul', waitingDrafts().map(submitter)),
        ),
    );
  }

  element.addEventListener('pointerenter', () => {
    isPointerInside = true;
  });
  element.addEventListener('pointerleave', () => {
    isPointerInside = false;

    // A finger leaves the list before its tap becomes a click.
    guardClicks(render);
  });
  render();

  return { element, render };
}
