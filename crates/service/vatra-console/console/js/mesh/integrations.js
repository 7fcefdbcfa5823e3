// The health of the site's sinks and sources.

import state, { hasRole, integrationIssues } from '../lib/state.js';
import { h, patch, setChildren } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import { errorLine } from '../lib/dialog.js';
import { formatNumber, t } from '../lib/i18n.js';
import { issueItem } from './mesh.js';
import { throttled } from '../lib/throttle.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';

/** Maximum number of dead letters that are listed for one sink. */
const DEAD_LETTERS_MAX = 5;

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
 * Renders the state of a sink or source. `healthy` is the text for one that is neither paused nor failing.
 * @param {{ paused?: string | null, failing?: Api<'Failure'> | null, node?: string | null }} item
 * @param {string} healthy
 */
function condition({ paused, failing, node }, healthy) {
  const trouble =
    (paused && t('integrations.paused')) ||
    (failing &&
      t('integrations.failing', { time: formatTime(failing.since) })) ||
    (!node && t('integrations.noNode'));

  return [
    detail(
      t('field.status'),
      trouble ? h('b', { class: 'stale' }, trouble) : healthy,
    ),
    detail(t('common.reason'), paused ?? failing?.reason),
    detail(t('integrations.node'), node ?? '–'),
  ];
}

/** @param {Api<'NamedSubscription'>} subscription */
function sinkItem({ name, sink, paused, behind }) {
  if (!sink) return null;

  const letters = Object.entries(sink.dead_letters);
  return h(
    'li',
    { 'data-sink': name, 'data-label': letters.length > 0 && sink.tlp },
    h('h3', name, ' ', h('small', `${sink.kind} · ${sink.receiver}`)),
    h(
      'dl',
      condition(
        { paused, failing: sink.failing, node: sink.delivered_by },
        t('integrations.healthy'),
      ),
      detail(
        t('integrations.behind'),
        typeof behind === 'number' && formatNumber(behind),
      ),
      detail(t('integrations.dropped'), sink.dropped?.reason),
      letters.length > 0 &&
        detail(t('integrations.deadLetters'), [
          h('b', { class: 'stale' }, formatNumber(letters.length)),
          letters
            .slice(0, DEAD_LETTERS_MAX)
            .map(([id, { since, reason }]) =>
              h(
                'p',
                h('code', id.slice(0, 8)),
                ' ',
                h('bdi', reason),
                ' ',
                h('small', formatTime(since)),
              ),
            ),
        ]),
    ),
  );
}

/**
 * @param {Api<'SourceStatus'>} source
 * @param {(name: string) => void} onPoll
 */
function sourceItem(source, onPoll) {
  const {
    name,
    paused,
    failing,
    pending,
    problems,
    last_poll: counts,
  } = source;

  return h(
    'li',
    { 'data-source': name, 'data-label': problems.length > 0 && source.tlp },
    h('h3', name, ' ', h('small', `${source.kind} · ${source.origin}`)),
    h(
      'dl',
      condition(
        { paused, failing, node: source.polled_by },
        pending ? t('integrations.polling') : t('integrations.healthy'),
      ),
      detail(t('integrations.lastSuccess'), formatTime(source.last_success)),
      detail(
        t('integrations.nextPoll'),
        pending ? t('integrations.polling') : formatTime(source.next_poll),
      ),
      detail(
        t('integrations.lastPoll'),
        source.last_success &&
          t('integrations.counts', {
            created: counts.new,
            updated: counts.updated,
            withdrawn: counts.withdrawn,
            submitted: counts.submitted,
            rejected: counts.rejected,
          }),
      ),
      detail(
        t('mesh.problems'),
        problems.map(({ item, reason, at }) =>
          h(
            'p',
            h('code', item),
            ' ',
            h('bdi', reason || t('integrations.restricted')),
            ' ',
            h('small', formatTime(at)),
          ),
        ),
      ),
    ),
    h(
      'button',
      {
        'aria-label': `${t('integrations.poll')}: ${name}`,
        disabled: Boolean(paused),
        onclick: () => onPoll(name),
      },
      t('integrations.poll'),
    ),
  );
}

/**
 * @param {string} title
 * @param {Child[]} items
 */
const section = (title, items) =>
  h(
    'section',
    h('h2', title),
    items.length
      ? h('ul', items)
      : h('p', { class: 'hint' }, t('integrations.none')),
  );

/**
 * @param {HTMLElement} main
 * @returns {View}
 */
export function openIntegrations(main) {
  let isClosed = false;

  /** The names of the sources whose poll was requested here and has not ended. */
  const requested = new Set();
  const content = h('div', h('p', { class: 'hint' }, t('common.loading')));
  const problem = errorLine();

  setChildren(
    main,
    h(
      'div',
      { class: 'page integrations' },
      h('h1', t('integrations.title')),
      problem,
      content,
    ),
  );

  async function load() {
    if (isClosed || state.offlineSince) return;
    if (!hasRole('operator')) {
      const issues = integrationIssues();
      return patch(
        content,
        h('p', { class: 'hint' }, t('integrations.forbidden')),
        h(
          'div',
          { class: 'issues' },
          issues.length
            ? h('ol', issues.map(issueItem))
            : h('p', t('mesh.noProblems')),
        ),
      );
    }

    // A response to an earlier request says nothing about a poll that starts meanwhile.
    const awaited = [...requested];
    const result = await Promise.all([
      request('GET', '/subscriptions'),
      request('GET', '/sources'),
    ]).catch(messageOf);
    if (typeof result === 'string') return patch(problem, result);

    const subscriptions = result[0].data.items;
    const sources = result[1].data.items;
    for (const name of awaited) {
      const source = sources.find(item => item.name === name);
      if (source?.pending && source.polled_by) continue;

      requested.delete(name);

      const hasSucceeded = source && !source.pending && !source.failing;
      toast(
        hasSucceeded
          ? t('integrations.polled', { name })
          : t('integrations.pollFailed', { name }),
      );
    }

    patch(problem);
    patch(
      content,
      section(
        t('integrations.sinks'),
        subscriptions.filter(item => item.sink).map(sinkItem),
      ),
      section(
        t('integrations.sources'),
        sources.map(source => sourceItem(source, poll)),
      ),
    );

    if (requested.size) refresh();
  }

  /** @param {string} name */
  async function poll(name) {
    try {
      await request('POST', '/sources/{name}/run', { id: name });
      requested.add(name);
      refresh();
    } catch (error) {
      toast(messageOf(error));
    }
  }

  /** @type {() => void} */
  const refresh = throttled(load, { pauseMs: 1000, factor: 4 });
  refresh();

  return {
    title: t('integrations.title'),
    tab: '#/mesh',
    update: ({ isStatus }) => {
      if (isStatus) refresh();
    },
    close: () => {
      isClosed = true;
    },
  };
}
