// Drill controls: cut this node's links deliberately, and restore them.

import state, { hasRole, otherMembers } from '../lib/state.js';
import { h, patch } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import { errorLine } from '../lib/dialog.js';
import { sendForm } from '../lib/form.js';
import { formatList, t } from '../lib/i18n.js';
import { refreshStatus } from '../lib/live-updates.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';

const DURATIONS = [
  [300, t('drill.minutes', { count: 5 })],
  [900, t('drill.minutes', { count: 15 })],
  [3600, t('drill.hours', { count: 1 })],
];

async function heal() {
  const healing = request('POST', '/links/heal');
  toast(await healing.then(() => t('drill.ended'), messageOf));
  await refreshStatus();
}

/** @param {FormData} data */
async function start(data) {
  const members = data.getAll('member').map(String);
  if (!members.length) throw new Error(t('drill.membersRequired'));

  const body = {
    members,
    seconds: Number(data.get('seconds')),
    reason: String(data.get('reason')),
  };
  await request('POST', '/links/cut', { body });
  toast(t('drill.started', { count: members.length }));
  await refreshStatus();
}

/** Creates the controls. Call `render()` when the status changes. The form is built once, to preserve its input. */
export function drillControls() {
  const running = h('section', { class: 'drill' });
  const others = otherMembers();
  const problem = errorLine();

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (await sendForm(form, problem, () => start(new FormData(form))))
      form.reset();
  }

  const form = h(
    'form',
    { class: 'drill', onsubmit },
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
    problem,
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
