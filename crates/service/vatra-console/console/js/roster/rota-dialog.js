// The dialog that previews a rota from an iCalendar file, and stores it as the shifts of a contact.

import { h, separated, setChildren } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import { errorLine, openDialog, submit } from '../lib/dialog.js';
import { label, t } from '../lib/i18n.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';

/** @param {Api<'Period'>} gap */
function gapLine(gap) {
  const from = formatTime(gap.from);
  return h(
    'p',
    gap.to
      ? t('roster.gap', { from, to: formatTime(gap.to) })
      : t('roster.openGap', { from }),
  );
}

/** @param {Api<'Shift'>} shift */
const shiftLine = ({ person, duty, from, to }) =>
  h(
    'li',
    separated(
      ' · ',
      `${formatTime(from)} – ${formatTime(to)}`,
      label('shiftDuty', duty),
      h('b', h('bdi', person)),
    ),
  );

/** @param {Api<'TitlePattern'>} titles */
const patternLine = ({ pattern, read_as, level, understood, events }) =>
  h(
    'li',
    separated(
      ' · ',
      h('b', h('bdi', pattern)),
      label('titleReading', read_as),
      level > 0 &&
        ['primary', 'backup'].includes(read_as) &&
        t('rota.level', { level }),
      t('rota.events', { events }),
      !understood && h('b', t('rota.notUnderstood')),
    ),
  );

/** @param {Contact} contact */
export function openRotaDialog({ id, name }) {
  let text = '';
  const preview = h('div');
  const problem = errorLine();
  const button = h(
    'button',
    { class: 'primary', disabled: true },
    t('rota.import'),
  );

  /** @param {boolean} isPreview */
  const send = isPreview =>
    request('POST', '/contacts/{id}/shifts', {
      id,
      body: { text, dry_run: isPreview },
    });

  /** @param {File | undefined} file */
  async function read(file) {
    button.disabled = true;
    setChildren(preview);
    setChildren(problem);
    if (!file) return;

    try {
      text = await file.text();
      const { shifts, gaps, patterns, warnings } = (await send(true)).data;
      setChildren(
        preview,
        h(
          'div',
          { class: 'notice' },
          gaps.map(gapLine),
          warnings.map(warning => h('p', t('paste.warning', { warning }))),
        ),
        h('h3', t('rota.patterns')),
        h('ul', { class: 'targets', tabindex: 0 }, patterns.map(patternLine)),
        h('h3', t('contacts.shiftList')),
        h('ul', { class: 'targets', tabindex: 0 }, shifts.map(shiftLine)),
      );
      button.disabled = false;
    } catch (error) {
      setChildren(problem, messageOf(error));
    }
  }

  /** @param {Event} event */
  const onsubmit = event => {
    event.preventDefault();
    submit(dialog, problem, async () => {
      await send(false);
      toast(t('contacts.saved', { name }));
    });
  };

  const file = h('input', {
    type: 'file',
    accept: '.ics,text/calendar',
    onchange: event => read(event.target.files?.[0]),
  });
  const dialog = openDialog(
    { class: 'editor', 'aria-labelledby': 'rota-title' },
    h(
      'form',
      { class: 'fields', onsubmit },
      h('h2', { id: 'rota-title' }, t('rota.import')),
      h('label', { class: 'line' }, h('span', t('rota.file')), h('div', file)),
      preview,
      h('p', { class: 'hint' }, t('rota.hint', { name })),
      problem,
      h(
        'p',
        { class: 'buttons' },
        button,
        h(
          'button',
          { type: 'button', onclick: () => dialog.close() },
          t('common.back'),
        ),
      ),
    ),
  );
}
