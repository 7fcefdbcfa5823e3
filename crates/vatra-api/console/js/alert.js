// One alert: what to do, who is how, what is open, what happened.

import state, { bySeverityAndAge, cellOf, isAway, isWaiting, nameOf, own, whole, whyNot } from './state.js';
import { h, key, prose, put, sync } from './dom.js';
import { Refusal, Silence, all, ask } from './api.js';
import { clock } from './time.js';
import { toast } from './notice.js';
import { textOf } from './language.js';
import { openAnswer, openEnd } from './answer.js';
import { loadClaims } from './feed.js';
import { headOf } from './alerthead.js';
import { conflictsOf } from './settle.js';
import { membersByImpact, repliesOf } from './replies.js';
import { dropped, openReaddress } from './readers.js';
import { sayMore } from './saymore.js';
import { factsOf, historyOf, reachOf } from './facts.js';
import { capital, labelled, stepOf, tlpLabel } from './words.js';

export function openAlert(main, id) {
  /** The alert as the board knows it, until the whole of it has come with its version, reach and history. */
  let alert = state.alerts.get(id);
  let etag = null;
  let reach = null;
  let history = [];
  let indicators = null;
  /** Those who read the alert whose place it took, and do not read this one. */
  let formerReaders = [];
  /** The order of the members when the alert was opened: later answers do not move the lines. */
  let order = null;
  let isAsWritten = false;
  let isClosed = false;
  let isLoading = false;
  let isStale = false;

  const top = h('div');
  const left = h('div');
  const ours = h('div');
  const say = sayMore(id, () => alert);
  const rest = h('div');
  const article = h('article', { class: 'alert' }, top, h('div', { class: 'columns' }, left,
    h('aside', h('section', { class: 'ours', id: 'own-answer', tabindex: -1 }, ours, say), rest)));
  put(main, article);

  const canWrite = () => etag !== null && alert.writers.includes(own()) && !whyNot();
  const acts = {
    answer: () => openAnswer(alert, () => main.querySelector('#own-answer')?.focus()),
    end: how => openEnd(alert, etag, how),
    readdress: () => openReaddress(alert, etag),
    keep: () => settle('status', 'active'),
    take: () => claim('POST', `/alerts/${id}/claim`, { body: { takes_over: state.claims.get(id)?.token ?? null } }),
    release: () => claim('DELETE', `/alerts/${id}/claim?token=${state.claims.get(id)?.token}`),
    turn: () => { isAsWritten = !isAsWritten; draw(); },
  };

  async function load() {
    if (isLoading) { isStale = true; return; }
    isLoading = true;
    try {
      const [view, held, changes] = await Promise.all([
        ask('GET', `/alerts/${id}`), ask('GET', `/alerts/${id}/reach`), all(`/alerts/${id}/history`)]);
      alert = whole({ received_at: state.alerts.get(id)?.received_at, ...view.data });
      [etag, reach, history] = [view.etag, held.data, changes];
      if (alert.audience && alert.supersedes?.length) {
        // A new reader does not have the version before.
        formerReaders = await ask('GET', `/alerts/${alert.supersedes[0]}`).then(({ data }) => dropped(data, alert), () => []);
      }
      if (!isClosed) draw();
    } catch (error) {
      if (!(error instanceof Refusal || error instanceof Silence)) throw error;
      if (!isClosed && !alert && error instanceof Refusal) drawNothing();
    } finally {
      isLoading = false;
    }
    if (isStale && !isClosed) { isStale = false; load(); }
  }

  function drawNothing() {
    put(main, h('div', { class: 'empty' }, h('p', 'This node does not hold the alert, or your token may not read it.'),
      h('a', { class: 'button', href: '#/board' }, 'To the board')));
  }

  function draw() {
    if (!alert) return sync(top, h('p', { class: 'hint' }, 'Reading the alert …'));
    order ??= membersByImpact(alert);
    const text = textOf(isAsWritten ? { ...alert, translations: {} } : alert);
    article.className = `alert ${alert.exercise ? 'exercise' : alert.severity}`;
    sync(top, h('p', { class: 'marking', 'aria-hidden': 'true' }, tlpLabel(alert.tlp)),
      headOf(alert, { text, isAsWritten, canWrite: canWrite(), acts, formerReaders }),
      etag && conflictsOf(alert, canWrite() && settle));
    sync(left,
      alert.instruction && h('section', { class: 'todo' }, h('h2', 'What to do'),
        h('div', { lang: alert.lang }, prose(alert.instruction))),
      text.body && h('section', { class: 'prose', lang: text.lang }, prose(text.body)),
      repliesOf(alert, reach, order));
    sync(ours, h('h2', nameOf(own())), ourAnswer());
    say.hidden = whyNot() !== null;
    sync(rest, reachOf(alert, reach), historyOf(alert, history),
      factsOf(alert, indicators ?? alert.indicators ?? [], showAll));
  }

  function ourAnswer() {
    const { acknowledged } = alert.responses[own()] ?? {};
    if (!acknowledged && isWaiting(alert)) {
      return h('p', h('b', 'Nobody here has acknowledged it.'),
        !whyNot() && [' Press ', key('a'), ' ', key('Enter'), '.']);
    }
    return h('p', labelled(stepOf(cellOf(alert, own()))),
      acknowledged && h('small', ` ${clock(acknowledged.at)} by ${acknowledged.by}`));
  }

  /** Takes the alert for whoever is signed in, or lets go of it. */
  async function claim(method, path, options) {
    try {
      await ask(method, path, options);
    } catch (error) {
      toast(error.message);
    }
    await loadClaims().catch(() => null);
    if (!isClosed) draw();
  }

  async function settle(field, value) {
    try {
      await ask('PATCH', `/alerts/${id}`, { body: { [field]: value }, headers: { 'If-Match': etag } });
      toast(`${capital(field)} settled`);
    } catch (error) {
      toast(error.status === 412 ? 'The alert changed while you looked at it. Look again, then choose.'
        : error.message);
    }
    load();
  }

  async function showAll() {
    indicators = await all(`/alerts/${id}/indicators`);
    draw();
  }

  /** Opens the next alert in the order of the board. */
  function step(by) {
    const alerts = [...state.alerts.values()].sort(bySeverityAndAge);
    const next = alerts[alerts.findIndex(other => other.id === id) + by];
    if (next) location.hash = `#/alert/${next.id}`;
  }

  function update(news) {
    const isComing = reach?.members.some(({ member, holds }) => !holds && !isAway(member));
    if (news.alerts.has(id) || news.arrived.has(id) || !etag || (news.isReach && isComing)) load();
    else if (news.isStatus) draw();
  }

  function openSayMore() {
    if (whyNot()) return toast(whyNot());
    say.open = true;
    say.querySelector('textarea').focus();
  }

  function openUpdate() {
    if (canWrite()) location.hash = `#/alert/${id}/update`;
    else toast(whyNot() ?? `Only ${alert?.writers.join(', ')} may change it. Your answer is a`);
  }

  draw();
  load();
  return {
    get title() { return alert ? textOf(alert).title : 'Alert'; },
    tab: '#/board',
    keys: { a: () => { if (alert) acts.answer(); }, m: () => (whyNot() ? toast(whyNot()) : acts.take()), r: openSayMore, u: openUpdate, j: () => step(1),
      k: () => step(-1) },
    update,
    tick: draw,
    close: () => { isClosed = true; },
  };
}
