// The comment thread of an alert. The form is built once, so that live updates cannot disturb typing.

import state, {
  isObserver,
  nameOf,
  otherMembers,
  ownMember,
  readOnlyReason,
} from '../lib/state.js';
import { h, kbd, patch, setChildren } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import { asSeen, identityOf, itemsOf } from '../lib/attention.js';
import { errorLine } from '../lib/dialog.js';
import { newKey } from './draft.js';
import { formatAuthor, t } from '../lib/i18n.js';
import { markdown } from '../lib/markdown.js';
import { loadItem, removeItem, saveItem } from '../lib/session-storage.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';

/** Number of comments that are shown at first, and that "Show earlier" adds. */
const COMMENTS_STEP = 50;

/** @typedef {{ text: string, to: string, key: string }} CommentDraft */

/** @param {string} id */
export function commentThread(id) {
  const storageKey = `comment.${id}`;

  /** The idempotency key changes only when the comment changes, so that a retry cannot post it twice. */
  let draft = /** @type {CommentDraft | null} */ (loadItem(storageKey));
  /** @type {Api<'ThreadComment'>[]} */
  let comments = [];
  let limit = COMMENTS_STEP;
  let isSending = false;
  /**
   * The items that the page showed when the user began the comment. A reply closes no others.
   * @type {AttentionItem[] | undefined}
   */
  let seen;

  const list = h('div');
  const text = h(
    'textarea',
    { name: 'comment', rows: 3, 'aria-label': t('comments.write') },
    draft?.text,
  );
  const to = h('select', { name: 'to', 'aria-label': t('comments.addressee') });
  const problem = errorLine();

  const button = h(
    'button',
    { class: 'primary' },
    t('comments.send'),
    kbd('Ctrl Enter'),
  );

  const form = h(
    'form',
    {
      hidden: true,
      oninput: saveDraft,
      onsubmit: send,
      onkeydown: event => {
        if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) {
          send(event);
        }
      },
    },
    text,
    h('p', { class: 'buttons' }, to, button, h('small', t('comments.hint'))),
    problem,
  );

  const element = h(
    'section',
    { class: 'thread' },
    h('h2', t('field.comments')),
    list,
    form,
  );

  function saveDraft() {
    if (draft?.text === text.value && draft.to === to.value) return;

    draft = { text: text.value, to: to.value, key: newKey() };
    if (text.value) {
      saveItem(storageKey, draft);
    } else {
      removeItem(storageKey);
    }
  }

  /** @param {CommentDraft} sent */
  async function post(sent) {
    const member = sent.to;
    const named = asSeen(seen ?? []);
    const body = { text: sent.text, to: member || undefined, seen: named };
    await request('POST', '/alerts/{id}/comments', {
      id,
      body,
      headers: { 'Idempotency-Key': sent.key },
    });
    toast(t('comments.sent'));

    // Keep what the user has typed while the request was in progress.
    if (draft === sent) {
      text.value = '';
      to.value = '';
    }

    saveDraft();

    const identities = new Set(named.map(identityOf));
    const hasWrittenAgain = itemsOf(id).some(
      item =>
        item.action === 'reply' &&
        item.member === member &&
        !identities.has(identityOf(item)),
    );
    if (hasWrittenAgain) setChildren(problem, t('comments.unseen', { member }));
  }

  /** @param {Event} event */
  async function send(event) {
    event.preventDefault();
    saveDraft();

    const sent = draft;
    if (isSending) return;
    if (!sent?.text.trim()) return setChildren(problem, t('comments.required'));

    isSending = true;
    setChildren(problem);

    try {
      await post(sent);
    } catch (error) {
      setChildren(problem, messageOf(error));
    }

    isSending = false;
  }

  /**
   * Focuses the form, and addresses the comment to `member` if one is given.
   * @param {string} [member]
   */
  function compose(member) {
    if (member && [...to.options].some(option => option.value === member)) {
      to.value = member;
    }

    saveDraft();
    text.focus();
  }

  /** @param {Api<'ThreadComment'>} comment */
  const row = ({ member, by, credential, at, to: addressee, text: content }) =>
    h(
      'li',
      { class: addressee === ownMember() && 'for-us' },
      h(
        'p',
        { class: 'byline' },
        // Only the member is authenticated. It states the name of the author itself.
        h(
          'b',
          nameOf(member).startsWith(member)
            ? nameOf(member)
            : `${member} ${nameOf(member)}`,
        ),
        addressee && h('span', t('comments.to', { member: addressee })),
        h('small', h('bdi', formatAuthor({ by, credential }))),
        h('small', h('time', { datetime: at }, formatTime(at))),
        member !== ownMember() &&
          !form.hidden &&
          h(
            'button',
            {
              class: 'quiet',
              'aria-label': `${t('comments.reply')}: ${member}`,
              onclick: () => compose(member),
            },
            t('comments.reply'),
          ),
      ),
      h('div', { class: 'markdown' }, markdown(content)),
    );

  function renderList() {
    const showEarlier = () => {
      limit += COMMENTS_STEP;
      renderList();
    };

    const count = comments.length - limit;
    patch(
      list,
      h(
        'p',
        count > 0 &&
          h(
            'button',
            { onclick: showEarlier },
            t('comments.earlier', { count }),
          ),
      ),
      h('ol', comments.slice(-limit).map(row)),
    );
  }

  return {
    element,
    compose,
    /** @param {Api<'ThreadComment'>[]} items */
    setComments(items) {
      comments = items;
    },
    /** @param {Alert} alert */
    render(alert) {
      if (state.attention && (!text.value || !seen)) seen = itemsOf(id);

      if (!to.options.length) {
        const readers = otherMembers().filter(
          code => !isObserver(code) && (alert.audience?.includes(code) ?? true),
        );
        setChildren(
          to,
          h('option', { value: '' }, t('comments.toNobody')),
          readers.map(member =>
            h(
              'option',
              { value: member, selected: member === draft?.to },
              t('comments.ask', { member }),
            ),
          ),
        );
      }

      // A comment that has been started stays editable during an outage.
      button.disabled = readOnlyReason(alert) !== null;
      form.hidden = button.disabled && !text.value;
      element.hidden = form.hidden && !comments.length;
      renderList();
    },
  };
}
