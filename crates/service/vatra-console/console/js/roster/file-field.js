// The file field of an import. The node reads the file's bytes; the user can name its encoding, sheet and columns.

import { h, setChildren } from '../lib/dom.js';
import { messageOf, request } from '../lib/api.js';
import { formatBytes, label, t } from '../lib/i18n.js';

/** The largest file that fits into a request in base64. */
const FILE_BYTES_MAX = 6 * 1000 ** 2;
const ENCODINGS = ['windows-1251', 'windows-1250', 'windows-1257'];
const TABLE_TYPES = '.xlsx,.csv,.tsv,.txt';

/**
 * @param {File} file
 * @returns {Promise<string>}
 */
const base64Of = file =>
  new Promise((resolve, reject) => {
    const reader = new FileReader();
    reader.onload = () => resolve(String(reader.result).replace(/^.*,/, ''));
    reader.onerror = () => reject(reader.error);
    reader.readAsDataURL(file);
  });

/**
 * @param {string} name
 * @param {Child} caption
 * @param {[value: string, text: string][]} choices
 * @param {string | undefined} chosen
 * @param {(value: string | undefined) => void} onChoose
 */
export const choice = (name, caption, choices, chosen, onChoose) =>
  h(
    'label',
    { class: 'line' },
    h('span', caption),
    h(
      'div',
      h(
        'select',
        { name, onchange: event => onChoose(event.target.value || undefined) },
        choices.map(([value, text]) =>
          h('option', { value, selected: value === (chosen ?? '') }, text),
        ),
      ),
    ),
  );

/**
 * Creates the field. After each change, it clears the preview, has `read` send the file, and shows the result, unless
 * the user has changed something else meanwhile.
 * @template Result
 * @param {object} options
 * @param {Api<'TableKind'>} options.kind
 * @param {string} options.accept The types of file other than tables.
 * @param {HTMLElement} options.problem
 * @param {(file: Api<'UploadedFile'>) => Promise<Result>} options.read
 * @param {(result?: Result) => void} options.show
 */
export function fileField({ kind, accept, problem, read, show }) {
  /** @type {Api<'UploadedFile'> | undefined} */
  let upload;
  let latestChange = 0;

  const encoding = h('div');
  const sheet = h('div');
  const columns = h('div', { class: 'meanings' });
  const columnList = h(
    'details',
    { hidden: true },
    h('summary', t('file.columns')),
    columns,
  );

  /** Discards the preview, and returns a function that tells whether this is still the latest change. */
  function startChange() {
    latestChange += 1;
    const change = latestChange;
    setChildren(problem);
    show();
    return () => change === latestChange;
  }

  /** @param {Api<'UploadedFile'>} file */
  async function refresh(file) {
    const isLatest = startChange();
    upload = file;

    try {
      // Rendering the columns again after each choice would take the focus from them.
      if (!file.columns) {
        columnList.hidden = true;
        const body = { kind, file };
        const { data } = await request('POST', '/contacts/outline', { body });
        if (!isLatest()) return;

        renderOutline(file, data);
        if (data.sheets.length > 1 && !file.sheet) return;
      }

      const result = await read(file);
      if (isLatest()) show(result);
    } catch (error) {
      if (!isLatest()) return;
      setChildren(problem, messageOf(error));
      columnList.open = true;
    }
  }

  /**
   * @param {Api<'UploadedFile'>} file
   * @param {Api<'TableOutline'>} outline
   */
  function renderOutline(file, { sheets, columns: found, meanings }) {
    if (sheets.length) setChildren(encoding);
    if (sheets.length > 1 && !file.sheet) {
      /** @type {[string, string][]} */
      const names = sheets.map(name => [name, name]);
      setChildren(
        sheet,
        choice(
          'sheet',
          t('file.sheet'),
          [['', t('file.chooseSheet')], ...names],
          undefined,
          name => refresh({ ...file, sheet: name }),
        ),
      );
    }

    /** @type {[string, string][]} */
    const known = meanings.map(name => [name, label('column', name)]);
    setChildren(
      columns,
      found.map(({ heading, meaning }, index) =>
        choice(
          `column-${index}`,
          h('bdi', heading),
          meaning ? known : [['', t('file.unknownColumn')], ...known],
          meaning ?? undefined,
          name => chooseMeaning(heading, name),
        ),
      ),
    );
    columnList.hidden = !found.length;
    columnList.open = false;
  }

  /**
   * @param {string} heading
   * @param {string | undefined} meaning
   */
  function chooseMeaning(heading, meaning) {
    if (!upload) return;

    const chosen = new Map(Object.entries(upload.columns ?? {}));
    if (meaning) chosen.set(heading, meaning);
    else chosen.delete(heading);
    refresh({ ...upload, columns: Object.fromEntries(chosen) });
  }

  /** @param {File | undefined} file */
  async function open(file) {
    const isLatest = startChange();
    upload = undefined;
    columnList.hidden = true;
    setChildren(encoding);
    setChildren(sheet);
    if (!file) return;

    try {
      if (file.size > FILE_BYTES_MAX) {
        const size = formatBytes(file.size);
        const limit = formatBytes(FILE_BYTES_MAX);
        throw new Error(t('file.tooLarge', { size, limit }));
      }

      const saved = { name: file.name, content: await base64Of(file) };
      if (!isLatest()) return;

      /** @type {[string, string][]} */
      const names = ENCODINGS.map(name => [name, label('encoding', name)]);
      setChildren(
        encoding,
        choice(
          'encoding',
          t('file.encoding'),
          [['', 'UTF-8, UTF-16'], ...names],
          undefined,
          name => refresh({ ...saved, encoding: name }),
        ),
      );
      await refresh(saved);
    } catch (error) {
      if (isLatest()) setChildren(problem, messageOf(error));
    }
  }

  const input = h('input', {
    type: 'file',
    accept: `${accept},${TABLE_TYPES}`,
    onchange: event => open(event.target.files?.[0]),
  });

  return [
    h('label', { class: 'line' }, h('span', t('file.file')), h('div', input)),
    encoding,
    sheet,
    columnList,
  ];
}

/**
 * Returns the paragraphs that say what an import has left out.
 * @param {{ warnings: string[], ignored_columns?: string[] }} result
 */
export const omissions = ({ warnings, ignored_columns: ignored = [] }) => [
  warnings.map(warning => h('p', t('paste.warning', { warning }))),
  ignored.length > 0 &&
    h('p', t('file.ignored', { columns: ignored.join(', ') })),
];
