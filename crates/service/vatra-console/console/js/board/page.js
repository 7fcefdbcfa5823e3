// One page of the board. The node filters and sorts; stream events update the page until it is fetched again.

import {
  byUrgency,
  isUnreachable,
  members,
  progressOf,
  remember,
  updated,
  withDefaults,
} from '../lib/state.js';
import { messageOf, request } from '../lib/api.js';
import {
  asOfNow,
  boardHash,
  boardQuery,
  filters,
  matches,
  needsScan,
} from './filters.js';
import { throttled } from '../lib/throttle.js';

const PAGE_ROWS = 50;
/** Number of alerts that a page examines if the console has to apply a filter itself. */
const SCAN_ROWS = 1000;
/** The delay gives other members time to confirm delivery, so that one request also updates the delivery marks. */
const REFRESH = { delayMs: 700, pauseMs: 1500, factor: 10 };

/**
 * The start of each page after the first, up to the current one. It survives a visit to another view.
 * @type {{ hash: string, starts: { cursor: string, offset: number }[] }}
 */
let position = { hash: '', starts: [] };

/**
 * Creates the page. Call `open` to load it.
 * @param {(isNew: boolean) => void} onLoad Runs after each response. `isNew` is false if the page was only refreshed.
 */
export function boardPage(onLoad) {
  let generation = 0;
  let isOpen = false;
  let loading = Promise.resolve();
  /**
   * The changes since the current request was sent, which its response may lack.
   * @type {Changes[] | null}
   */
  let concurrent = null;

  /** @param {Alert[]} alerts */
  function setAlerts(alerts) {
    // The sort is stable, so alerts of the same rank keep the node's order.
    alerts.sort(
      filters.view === 'ended'
        ? (a, b) => Number(!!a.exercise) - Number(!!b.exercise)
        : byUrgency,
    );
    page.alerts = new Map(alerts.map(alert => [alert.id, alert]));
  }

  /**
   * Applies stream events. Returns true if they concern this page.
   * @param {Changes} changes
   */
  function apply(changes) {
    const showsArrivals =
      !filters.place && !filters.view && !position.starts.length;
    const arrived = [];
    let isRelevant = false;

    for (const [id, alert] of changes.alerts) {
      const before = page.alerts.get(id);
      const isMatch = alert !== null && matches(alert);
      isRelevant ||= isMatch || Boolean(before) || !alert;

      if (!isMatch) {
        page.alerts.delete(id);
      } else if (before) {
        page.alerts.set(id, updated(before, alert));
      } else if (showsArrivals && changes.arrived.has(id)) {
        arrived.push(alert);
      }
    }

    if (!isRelevant) return false;

    setAlerts([...arrived.reverse(), ...page.alerts.values()]);

    // The next refresh restores the size of the page. Until then, bound its growth during a burst.
    const limit = (needsScan() ? SCAN_ROWS : PAGE_ROWS) + 2 * PAGE_ROWS;
    for (const id of [...page.alerts.keys()].slice(limit)) {
      page.alerts.delete(id);
    }

    return true;
  }

  /**
   * Replaces the real alerts or the exercise alerts. Returns null if another page has been opened meanwhile.
   * @param {string} realm
   * @param {string} [cursor]
   */
  async function fetchRealm(realm, cursor) {
    const sent = generation;
    /** @type {Changes[]} */
    const missed = [];
    concurrent = missed;

    const query = {
      ...asOfNow(boardQuery()),
      realm,
      cursor,
      limit: needsScan() ? SCAN_ROWS : PAGE_ROWS,
      grouped: filters.view === 'feeds' || undefined,
      newest_first: filters.view === 'ended' || undefined,
    };

    const { data } = await request('GET', '/board', { query }).finally(() => {
      if (concurrent === missed) concurrent = null;
    });
    if (sent !== generation) return null;

    const alerts = data.items
      .map(withDefaults)
      .filter(alert => !filters.show || matches(alert))
      .map(alert => {
        // An unchanged alert keeps its identity, so that its row is not rendered again.
        const old = page.alerts.get(alert.id);
        return old && JSON.stringify(old) === JSON.stringify(alert)
          ? old
          : alert;
      });

    const otherRealm = [...page.alerts.values()].filter(
      old => Boolean(old.exercise) !== (realm === 'exercise'),
    );
    setAlerts([...alerts, ...otherRealm]);

    for (const changes of missed) {
      if (apply(changes)) refresh();
    }

    for (const alert of page.alerts.values()) {
      remember(alert);
    }

    return data;
  }

  async function load() {
    const sent = generation;
    const isNew = !page.isLoaded;
    const start = position.starts.at(-1);

    try {
      const data = await fetchRealm(filters.realm || 'ops', start?.cursor);
      if (!data) return;

      const { total, next, items } = data;
      page.total = total;
      page.next = next;
      page.offset = start?.offset ?? 0;
      page.size = items.length;
      page.isLoaded = true;
      page.error = null;
      onLoad(isNew);

      // Exercise alerts follow the real ones on every page, and must not delay them.
      if (filters.realm) return;

      const extra = await fetchRealm('exercise');
      if (!extra) return;

      page.hasMoreExercises = extra.next !== null;
      onLoad(isNew && extra.items.length > 0);
    } catch (error) {
      if (sent !== generation) return;
      page.error = messageOf(error);
      onLoad(false);
    }
  }

  /** @type {() => void} */
  const refresh = throttled(async () => {
    await loading;
    if (!isOpen) return;
    loading = load();
    await loading;
  }, REFRESH);

  function isDelivering() {
    const reachable = members().filter(member => !isUnreachable(member));
    return [...page.alerts.values()].some(alert =>
      reachable.some(code => progressOf(alert, code).mark === 'missing'),
    );
  }

  const page = {
    /** The alerts in board order. */
    alerts: /** @type {Map<string, Alert>} */ (new Map()),
    /** The number of alerts that the node lists before this page, on it, and on all pages. */
    offset: 0,
    size: 0,
    total: 0,
    next: /** @type {string | null} */ (null),
    hasMoreExercises: false,
    isLoaded: false,
    error: /** @type {string | null} */ (null),
    refresh,
    /** Loads the page for the current filters. `step` is 1 for the next page, and -1 for the previous one. */
    open(step = 0) {
      if (position.hash !== boardHash()) {
        position = { hash: boardHash(), starts: [] };
      }

      if (step > 0 && page.next) {
        position.starts.push({
          cursor: page.next,
          offset: page.offset + page.size,
        });
      }

      if (step < 0) position.starts.pop();
      page.close();
      isOpen = true;
      loading = load();
    },
    hasPrevious: () => position.starts.length > 0,
    /** @param {Changes} changes */
    update(changes) {
      if (!isOpen) return;

      if (changes.alerts.size) concurrent?.push(changes);
      const isStale =
        changes.isReloaded ||
        (changes.isReach && isDelivering()) ||
        (changes.isStatus && page.error);
      if ((page.isLoaded && apply(changes)) || isStale) refresh();
    },
    close() {
      generation += 1;
      isOpen = false;
      page.alerts = new Map();
      page.next = null;
      page.hasMoreExercises = false;
      page.isLoaded = false;
      page.error = null;
    },
  };

  return page;
}
