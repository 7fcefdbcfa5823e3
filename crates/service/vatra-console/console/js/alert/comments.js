// The comment thread of an alert. The form is built once, so that live updates cannot disturb typing.

import state, {
  isObserver,
  nameOf,
  otherMembers,
  ownMember,
  readOnlyReason,
} from '../lib/state.js';
import { h, kbd, patch, setChildren } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { asSeen, identityOf, itemsOf } from '../lib/attention.js';
import { errorLine } from '../lib/dialog.js';
import { loadDraft } from '../lib/draft.js';
import { InputError, bindForm } from '../lib/form.js';
import { formatAuthor, t } from '../lib/i18n.js';
import { markdown } from '../lib/markdown.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';

/** Number of comments that are shown at first, and that "Show earlier" adds. */
const COMMENTS_STEP = 50;

/** @param {string} id */
export function commentThread(id) {
  const draft = loadDraft(`comment.${id}`, { comment: '', to: '' });
  /** @type {Api<'ThreadComment'>[]} */
  let comments = [];
  let limit = COMMENTS_STEP;
  /**
   * The items that the page showed when the user began the comment. A reply closes no others.
   * @type {AttentionItem[] | undefined}
   */
  let seen;

  const list = h('div');
  const text = h('textarea', {
    name: 'comment',
    rows: 3,
    'aria-label': t('comments.write'),
  });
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
      onkeydown: event => {
        if (event.key === 'Enter' && (event.ctrlKey || event.metaKey)) {
          event.preventDefault();
          send();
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

  const { fill, send } = bindForm(form, { draft, problem, write });

  /**
   * @param {typeof draft.values} values
   * @param {string} key
   */
  async function write({ comment, to: member }, key) {
    if (!comment.trim())
      throw new InputError('comment', t('comments.required'));

    const named = asSeen(seen ?? []);
    await request('POST', '/alerts/{id}/comments', {
      id,
      body: { text: comment, to: member || undefined, seen: named },
      headers: { 'Idempotency-Key': key },
    });
    toast(t('comments.sent'));

    const identities = new Set(named.map(identityOf));
    const hasWrittenAgain = itemsOf(id).some(
      item =>
        item.action === 'reply' &&
        item.member === member &&
        !identities.has(identityOf(item)),
    );
    if (hasWrittenAgain) setChildren(problem, t('comments.unseen', { member }));
  }

  /**
   * Focuses the form, and addresses the comment to `member` if one is given.
   * @param {string} [member]
   */
  function compose(member) {
    if (member && [...to.options].some(option => option.value === member)) {
      draft.values.to = member;
      fill();
    }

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
            h('option', { value: member }, t('comments.ask', { member })),
          ),
        );
        fill();
      }

      // A comment that has been started stays editable during an outage.
      button.disabled = readOnlyReason(alert) !== null;
      form.hidden = button.disabled && !text.value;
      element.hidden = form.hidden && !comments.length;
      renderList();
    },
  };
}
