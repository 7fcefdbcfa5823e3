// The dialog that previews a rota from an iCalendar file or a table, and stores it as the shifts of a contact.

import { h, separated, setChildren } from '../lib/dom.js';
import { request } from '../lib/api.js';
import { errorLine, openDialog, submit } from '../lib/dialog.js';
import { label, t } from '../lib/i18n.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';
import { fileField, omissions } from './file-field.js';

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
  /** @type {Api<'UploadedFile'> | undefined} The file of the preview. */
  let previewed;
  const preview = h('div');
  const problem = errorLine();
  const button = h(
    'button',
    { class: 'primary', disabled: true },
    t('rota.import'),
  );

  /**
   * @param {Api<'UploadedFile'> | undefined} file
   * @param {boolean} isPreview
   */
  const send = (file, isPreview) =>
    request('POST', '/contacts/{id}/shifts', {
      id,
      body: { file, dry_run: isPreview },
    });

  /** @param {{ file: Api<'UploadedFile'>, rota: Api<'Rota'> }} [result] */
  function show(result) {
    previewed = result?.file;
    button.disabled = !result;

    const rota = result?.rota;
    setChildren(
      preview,
      rota && [
        h('div', { class: 'notice' }, rota.gaps.map(gapLine), omissions(rota)),
        h('h3', t('rota.patterns')),
        h(
          'ul',
          { class: 'targets', tabindex: 0 },
          rota.patterns.map(patternLine),
        ),
        h('h3', t('contacts.shiftList')),
        h('ul', { class: 'targets', tabindex: 0 }, rota.shifts.map(shiftLine)),
      ],
    );
  }

  /** @param {Event} event */
  const onsubmit = event => {
    event.preventDefault();
    submit(dialog, problem, async () => {
      await send(previewed, false);
      toast(t('contacts.saved', { name }));
    });
  };

  const file = fileField({
    kind: 'rota',
    accept: '.ics,text/calendar',
    problem,
    read: async file => ({ file, rota: (await send(file, true)).data }),
    show,
  });
  const dialog = openDialog(
    { class: 'editor', 'aria-labelledby': 'rota-title' },
    h(
      'form',
      { class: 'fields', onsubmit },
      h('h2', { id: 'rota-title' }, t('rota.import')),
      file,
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
