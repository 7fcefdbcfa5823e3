// Drill controls: cut this node's links deliberately, and restore them.

import state, { hasRole, otherMembers } from '../lib/state.js';
import { h, patch } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import { formatList, t } from '../lib/i18n.js';
import { refreshStatus } from '../lib/live-updates.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';

const DURATIONS = [
  [300, t('drill.minutes', { count: 5 })],
  [900, t('drill.minutes', { count: 15 })],
  [3600, t('drill.hours', { count: 1 })],
];

/**
 * @param {Promise<unknown>} writing
 * @param {string} successMessage
 */
async function changeLinks(writing, successMessage) {
  try {
    await writing;
    toast(successMessage);
  } catch (error) {
    toast(messageOf(error));
  }

  await refreshStatus();
}

const heal = () =>
  changeLinks(request('POST', '/links/heal'), t('drill.ended'));

/** @param {Event & { target: HTMLFormElement }} event */
function start(event) {
  event.preventDefault();

  const data = new FormData(event.target);
  const selected = data.getAll('member').map(String);
  if (!selected.length) return toast(t('drill.membersRequired'));

  const body = {
    members: selected,
    seconds: Number(data.get('seconds')),
    reason: String(data.get('reason')),
  };
  changeLinks(
    request('POST', '/links/cut', { body }),
    t('drill.started', { count: selected.length }),
  );
}

/** Creates the controls. Call `render()` when the status changes. The form is built once, to preserve its input. */
export function drillControls() {
  const running = h('section', { class: 'drill' });
  const others = otherMembers();

  const form = h(
    'form',
    { class: 'drill', onsubmit: start },
    h('h2', t('drill.title')),
    h(
      'div',
      { class: 'checkboxes', role: 'group', 'aria-label': t('drill.members') },
      others.map(member =>
        h(
          'label',
          h('input', { type: 'checkbox', name: 'member', value: member }),
          member,
        ),
      ),
    ),
    h(
      'p',
      { class: 'row' },
      h(
        'select',
        { name: 'seconds', 'aria-label': t('drill.duration') },
        DURATIONS.map(([value, name]) => h('option', { value }, name)),
      ),
      h('input', {
        name: 'reason',
        'aria-label': t('common.reason'),
        placeholder: t('drill.reasonPlaceholder'),
        required: true,
        maxlength: 256,
      }),
      h('button', t('drill.start')),
    ),
    h('p', { class: 'hint' }, t('drill.hint')),
  );

  function render() {
    const [cut] = state.status.cuts;
    form.hidden = Boolean(cut) || !hasRole('operator');

    if (!cut) {
      return patch(
        running,
        !hasRole('operator') && h('p', { class: 'hint' }, t('drill.forbidden')),
      );
    }

    const { members, nodes, by: name, reason } = cut;
    const time = formatTime(cut.until);

    patch(
      running,
      h('h2', t('drill.running')),
      h(
        'p',
        members !== 'all'
          ? t('drill.status', {
              members: formatList([
                ...members,
                ...nodes.map(node => node.name),
              ]),
              time,
              name,
              reason,
            })
          : t('drill.statusAll', { time, name, reason }),
      ),
      hasRole('operator') &&
        h('button', { class: 'primary', onclick: heal }, t('drill.end')),
    );
  }

  render();
  return { element: h('div', running, form), render };
}
