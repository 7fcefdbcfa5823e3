// The dialog that previews a rota from an iCalendar file or a table, and stores it as the shifts of a contact.

import { h, separated, setChildren } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import { errorLine, openDialog, submit } from '../lib/dialog.js';
import { label, t } from '../lib/i18n.js';
import { formatTime } from '../lib/time.js';
import { toast } from '../lib/toast.js';
import { choice, fileField, omissions } from './file-field.js';

/** @typedef {{ file: Api<'UploadedFile'>, rota: Api<'Rota'> }} Preview */

/** @type {Api<'TitleMeaning'>[]} */
const MEANINGS = ['primary', 'backup', 'absence', 'ignore'];

/** @param {Api<'TitlePattern'>} titles */
const needsMeaning = ({ read_as }) =>
  ['unknown', 'ambiguous'].includes(read_as);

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
const patternLine = ({ pattern, read_as, level, events }) =>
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
    ),
  );

/** @param {Contact} contact */
export function openRotaDialog({ id, name }) {
  /** @type {Preview | undefined} */
  let previewed;
  /** @type {Map<string, Api<'TitleMeaning'>>} What the user has said about the titles of this file. */
  const meanings = new Map();
  let latestChange = 0;

  const questions = h('div', { class: 'meanings' });
  const preview = h('div');
  const problem = errorLine();
  const button = h(
    'button',
    { class: 'primary', disabled: true },
    t('rota.import'),
  );
  const replace = h('input', {
    type: 'checkbox',
    name: 'replace',
    onchange: () => updateButton(),
  });

  /**
   * @param {Api<'UploadedFile'> | undefined} file
   * @param {boolean} isPreview
   */
  const send = (file, isPreview) =>
    request('POST', '/contacts/{id}/shifts', {
      id,
      body: {
        file,
        titles: Object.fromEntries(meanings),
        replace: replace.checked,
        dry_run: isPreview,
      },
    });

  function updateButton() {
    const rota = previewed?.rota;
    button.disabled =
      !rota ||
      rota.patterns.some(needsMeaning) ||
      (Boolean(rota.other_schedule) && !replace.checked);
  }

  /** @param {Preview | undefined} result */
  function showPreview(result) {
    latestChange += 1;
    previewed = result;
    replace.checked = false;
    updateButton();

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
        rota.other_schedule &&
          h('p', h('label', replace, ' ', t('rota.replace'))),
      ],
    );
  }

  /**
   * @param {Api<'UploadedFile'>} file
   * @param {string} pattern
   * @param {string | undefined} chosen
   */
  async function chooseMeaning(file, pattern, chosen) {
    const meaning = MEANINGS.find(it => it === chosen);
    if (meaning) meanings.set(pattern, meaning);
    else meanings.delete(pattern);

    setChildren(problem);
    showPreview(undefined);
    const change = latestChange;
    try {
      const { data: rota } = await send(file, true);
      if (change === latestChange) showPreview({ file, rota });
    } catch (error) {
      if (change === latestChange) setChildren(problem, messageOf(error));
    }
  }

  /**
   * Shows a new file. Its questions are rendered only once, so that an answer does not take the focus from them.
   * @param {Preview} [result]
   */
  function show(result) {
    meanings.clear();
    showPreview(result);

    /** @type {[string, string][]} */
    const choices = MEANINGS.map(it => [it, label('titleMeaning', it)]);
    const open = result?.rota.patterns.filter(needsMeaning) ?? [];
    setChildren(
      questions,
      result &&
        open.map(({ pattern }, index) =>
          choice(
            `title-${index}`,
            h('bdi', pattern),
            [['', t('rota.chooseMeaning')], ...choices],
            undefined,
            chosen => chooseMeaning(result.file, pattern, chosen),
          ),
        ),
    );
  }

  /** @param {Event} event */
  const onsubmit = event => {
    event.preventDefault();
    submit(dialog, problem, async () => {
      await send(previewed?.file, false);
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
      questions,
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
