// Publishing and updating, with those who will be able to read it beside the form.

import state, { exercises, own, whyNot } from './state.js';
import { h, key, put, sync } from './dom.js';
import { Refusal, Silence, ask } from './api.js';
import { problemLine } from './dialog.js';
import { toast } from './notice.js';
import { changesOf, dropDraft, hasDraft, keepDraft, openDraft, publication, rebase } from './draft.js';
import { controls, refuseField } from './fields.js';
import { addressees, confirmRed, labels, needsAudience, othersOf, readersOf, withoutKey } from './readers.js';
import { capital, counted, severityMark, tlpLabel } from './words.js';
import { ACTIONS, CERTAINTIES, KINDS, SECTORS, SEVERITIES, URGENCIES } from './words.js';

const SEND_AGAIN = ' It may have got the alert or not. Send it again: the same text is never published twice.';
/** Fields that stand under "More". */
const SELDOM = ['urgency', 'certainty', 'countries', 'vulnerabilities', 'lang', 'expires'];

export function openForm(main, id) {
  let form = null;
  let isClosed = false;
  const refuse = reason => put(main, h('div', { class: 'empty' }, h('p', reason),
    h('a', { class: 'button', href: id ? `#/alert/${id}` : '#/board' }, 'Back')));

  /** Shows the draft. Both ways out of it begin again: with nothing, or with the alert as somebody else changed it. */
  function show(draft) {
    const startOver = () => { dropDraft(id); open(); };
    const takeOver = (alert, etag) => {
      const changes = rebase(draft, alert, etag);
      show(draft);
      form.tell(h('p', h('b', 'Somebody changed the alert while you were writing.'), ' Look, then send.'),
        h('ul', changes.map(changeLine)));
    };
    form = drawForm(main, draft, startOver, takeOver);
  }

  async function open() {
    // What was begun can be written on while the node is away; sending says what is wrong.
    if (whyNot() && !state.lostAt) return refuse(whyNot());
    let view = { data: null, etag: null };
    try {
      if (id) view = await ask('GET', `/alerts/${id}`);
    } catch (error) {
      if (!hasDraft(id)) return refuse(error.message);
    }
    if (isClosed) return;
    if (view.data && !view.data.writers.includes(own())) {
      return refuse('Only the members that wrote this alert may change it. Your answer has a place of its own.');
    }
    show(openDraft(id, view.data, view.etag));
    form.focus();
  }

  open();
  return {
    title: id ? 'Update' : 'Publish',
    tab: '#/board',
    update: news => form?.update(news),
    close: () => { isClosed = true; },
  };
}

function changeLine({ field, value, isOurs }) {
  const text = [value].flat().map(item => item ?? 'nothing').join(', ');
  return h('li', h('b', capital(field)), ' is now ', h('bdi', `“${text}”`),
    isOurs && '; your own text is still in the field');
}

function drawForm(main, draft, startOver, takeOver) {
  const { id, values } = draft;
  let isSending = false;

  const { text, longText, words, time, one, several } = controls(values, (field, value) => {
    values[field] = value;
    keepDraft(draft);
    preview();
  });
  const band = h('div');
  const sealedFor = !id && several('audience', 'Sealed for', addressees(), String);
  /** The members of an exercise read all its alerts. */
  const addressed = () => ({ ...values, audience: exercises().find(item => item.exercise.name === values.exercise)?.audience ?? values.audience });
  // One that has ended stays chosen: a draft never turns real by itself.
  const realms = [...new Set(['', values.exercise ?? '', ...exercises().map(item => item.exercise.name)])];
  const notice = h('div', { class: 'notice', role: 'alert' });
  const readers = h('aside', { 'aria-label': 'Who will be able to read it' });
  const problem = problemLine();
  const hint = h('p', { class: 'hint' });
  // Only the button and Ctrl Enter send: Enter in the title must not publish to everybody.
  const button = h('button', { type: 'button', class: 'primary send', onclick: send });
  const form = h('form', { class: 'publish', onsubmit: event => event.preventDefault() },
    h('div', { class: 'fields' },
      h('div', { class: 'top' }, h('h1', id ? 'Update' : 'Publish'), h('span', { class: 'grow' }),
        h('button', { type: 'button', class: 'quiet', onclick: startOver }, 'Start over')),
      band,
      notice,
      !id && realms.length > 1 && one('exercise', 'Meant as', realms, name => (name ? `EXERCISE ${name}` : 'Real')),
      text('title', 'Title', { maxlength: 256 }),
      one('severity', 'Severity', SEVERITIES, value => [severityMark(value), capital(value)]),
      one('tlp', 'May be told', labels(), tlpLabel),
      sealedFor,
      one('kind', 'Kind', KINDS, capital, Boolean(id)),
      several('sectors', 'Sectors', SECTORS),
      longText('instruction', 'What to do', 2),
      longText('body', 'What is known', 9),
      several('actions', 'Asked for', ACTIONS),
      h('details', { open: SELDOM.some(field => values[field]?.length > 0) }, h('summary', 'More'),
        one('urgency', 'To act', URGENCIES, capital),
        one('certainty', 'How sure', CERTAINTIES, capital),
        words('countries', 'Countries', 'PL, LT', word => word.toUpperCase()),
        words('vulnerabilities', 'Weaknesses', 'CVE-2026-1234'),
        text('lang', 'Written in', { placeholder: 'en, uk, pl' }),
        time('expires', 'Holds until (UTC)'))),
    h('div', { class: 'side' }, h('div', readers, button, problem, hint)));
  put(main, form);

  function missing() {
    if (!values.title.trim()) return 'It needs a title.';
    if (!id && realms.length > 1 && values.exercise === null) return 'Choose whether it is real.';
    if (!values.severity) return 'Choose the severity.';
    if (!values.tlp) return 'Choose who may be told.';
    if (needsAudience(values.tlp) && !values.audience.length && !values.exercise) {
      return id ? 'Everybody can read this alert: give it other readers first.' : 'Choose for whom it is sealed.';
    }
    if (!values.sectors.length) return 'Choose at least one sector.';
    if (id && !Object.keys(changesOf(draft)).length) return 'Nothing is changed yet.';
    return null;
  }

  function preview() {
    const reason = whyNot() ?? missing();
    sync(readers, readersOf(addressed()));
    form.classList.toggle('exercise', Boolean(values.exercise));
    if (sealedFor) sealedFor.hidden = Boolean(values.exercise);
    sync(band, values.exercise && h('p', { class: 'exercise-band' }, h('b', 'EXERCISE'), ` ${values.exercise}, not real`));
    button.disabled = reason !== null || isSending;
    const target = `${id ? 'Update for' : values.exercise ? 'Publish EXERCISE to' : 'Publish to'} ${counted(othersOf(addressed()).length, 'other')}`;
    sync(button, isSending ? 'Sending …' : target, key('Ctrl Enter'));
    sync(hint, reason);
  }

  async function send() {
    if (whyNot() || missing() || isSending) return;
    if (!id && values.tlp === 'red' && !await confirmRed(addressed())) return;
    isSending = true;
    refuseField(form, null);
    put(problem);
    preview();
    try {
      const { data } = id ? await update() : await publish();
      dropDraft(id);
      toast(withoutKey(data) ?? (id ? 'Updated, and on its way' : 'On this node’s disk and on its way'));
      location.hash = `#/alert/${data.id}`;
    } catch (error) {
      isSending = false;
      preview();
      if (error instanceof Refusal && error.current) takeOver(error.current, error.etag);
      else if (!refuseField(form, error)) put(problem, error.message, error instanceof Silence && SEND_AGAIN);
    }
  }

  async function publish() {
    const { body, key: once } = publication(draft);
    return ask('POST', '/alerts', { body, headers: { 'Idempotency-Key': once } });
  }

  async function update() {
    return ask('PATCH', `/alerts/${id}`, { body: changesOf(draft), headers: { 'If-Match': draft.etag } });
  }

  /** Answers of members do not change the version, so only a change of the alert itself is told. */
  async function checkVersion() {
    const { data, etag } = await ask('GET', `/alerts/${id}`);
    if (etag === draft.etag) return;
    tell(h('p', h('b', 'The alert was changed while you were writing.'), ' ',
      h('button', { type: 'button', onclick: () => takeOver(data, etag) }, 'See what is different')));
  }

  const tell = (...children) => put(notice, children);
  form.addEventListener('keydown', event => {
    if (event.key !== 'Enter' || !(event.ctrlKey || event.metaKey)) return;
    // The same stroke would press a button of the dialog that asks about RED.
    event.preventDefault();
    send();
  });
  preview();
  return {
    tell,
    focus: () => form.querySelector('[name=title]').focus(),
    update(news) {
      if (news.isStatus) preview();
      if (id && news.alerts.has(id) && !isSending) checkVersion();
    },
  };
}
