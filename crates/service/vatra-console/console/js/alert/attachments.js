// The attachments of an alert, with the progress of their transfer, and the file field of the publish form.

import { isUnreachable } from '../lib/state.js';
import { h, patch, separated, setChildren } from '../lib/dom.js';
import { isStaleWrite, messageOf, request } from '../lib/api.js';
import { confirmAction, errorLine } from '../lib/dialog.js';
import { download } from '../lib/downloads.js';
import { formatBytes, formatList, t } from '../lib/i18n.js';
import { throttled } from '../lib/throttle.js';
import { toast } from '../lib/toast.js';
import { saveDraft } from './draft.js';
import {
  FILES_MAX,
  FILE_BYTES_MAX,
  dismissUpload,
  draftFiles,
  fileProblem,
  upload,
  uploadListeners,
  uploadsOf,
} from './uploads.js';

/**
 * Replaces invisible characters, with which a name can disguise its extension.
 * @param {string} name
 */
const visibleName = name => name.replaceAll(/[\p{Cc}\p{Cf}]/gu, '_');

/**
 * Creates a button that asks for files and passes on those that the node would accept.
 * @param {() => number} count Returns the number of files that the alert already has.
 * @param {(files: File[]) => void} onPick
 */
function filePicker(count, onPick) {
  const problem = errorLine();

  const onchange = () => {
    const picked = [...(input.files ?? [])];
    const valid = picked.filter(file => !fileProblem(file));
    const room = Math.max(0, FILES_MAX - count());
    const tooMany =
      valid.length > room && t('files.tooMany', { limit: FILES_MAX });

    setChildren(problem, separated(' ', ...picked.map(fileProblem), tooMany));
    input.value = '';
    onPick(valid.slice(0, room));
  };

  const input = h('input', {
    type: 'file',
    multiple: true,
    hidden: true,
    onchange,
  });

  return h(
    'div',
    { class: 'picker' },
    h(
      'p',
      { class: 'buttons' },
      input,
      h(
        'button',
        { type: 'button', onclick: () => input.click() },
        t('files.attach'),
      ),
      h('small', t('files.limit', { limit: formatBytes(FILE_BYTES_MAX) })),
    ),
    problem,
  );
}

/**
 * @param {string} text
 * @param {string} name
 * @param {() => void} onclick
 */
const fileButton = (text, name, onclick) =>
  h(
    'button',
    { type: 'button', 'aria-label': `${text}: ${visibleName(name)}`, onclick },
    text,
  );

/** @param {Pick<File, 'name' | 'size'>} file */
const fileName = ({ name, size }) =>
  h(
    'span',
    h('b', h('bdi', visibleName(name))),
    ' ',
    h('small', formatBytes(size)),
  );

/**
 * @param {string} caption
 * @param {number} bytes
 * @param {number} size
 */
const progress = (caption, bytes, size) =>
  h(
    'label',
    { class: 'transfer' },
    caption,
    h('progress', { max: size, value: bytes }),
  );

/**
 * @param {number} bytes
 * @param {number} size
 */
const percentOf = (bytes, size) => Math.floor((100 * bytes) / size);

/**
 * Creates the row of the publish form that collects files. They are sent after the alert.
 * @param {Draft} draft
 */
export function draftFilesField(draft) {
  const files = draftFiles(draft);
  const lost = h('p', { class: 'stale', role: 'status' });
  const list = h('ul', { class: 'files' });

  /** @param {File} file */
  const row = file => {
    const remove = () => {
      files.splice(files.indexOf(file), 1);
      render();
    };

    return h(
      'li',
      h(
        'p',
        { class: 'buttons' },
        fileName(file),
        fileButton(t('common.remove'), file.name, remove),
      ),
    );
  };

  // A draft can store only the names of its files, so a reload loses their content.
  let lostNames = draft.fileNames ?? [];

  function render() {
    const names = files.map(file => file.name);
    lostNames = lostNames.filter(name => !names.includes(name));
    draft.fileNames = [...names, ...lostNames];
    saveDraft(draft);

    setChildren(list, files.map(row));
    patch(
      lost,
      lostNames.length > 0 &&
        t('files.lost', { names: formatList(lostNames.map(visibleName)) }),
    );
  }

  const picker = filePicker(
    () => files.length,
    picked => {
      files.push(...picked);
      render();
    },
  );

  render();
  return h(
    'div',
    { class: 'line' },
    h('span', t('field.attachments')),
    h('div', list, lost, picker),
  );
}

/**
 * Creates the section of the alert page. It polls the node only while a transfer can advance and the tab is visible.
 * @param {string} id
 */
export function attachmentsSection(id) {
  /** @type {Api<'AttachmentStatus'>[]} */
  let items = [];

  /** The version of the alert that is displayed, and the one for which `items` was requested. */
  const version = {
    current: /** @type {string | null} */ (null),
    loaded: /** @type {string | null} */ (null),
  };
  let canWrite = false;
  let isClosed = false;
  const list = h('ul', { class: 'files' });
  const warning = h('p', { class: 'hint' }, t('files.warning'));
  const problem = errorLine();
  const picker = filePicker(
    () => items.length + uploadsOf(id).length,
    files => upload(id, files),
  );
  const title = h('h2', t('field.attachments'));

  const element = h(
    'section',
    { class: 'attachments', hidden: true },
    title,
    list,
    problem,
    warning,
    picker,
  );

  const isTransferring = () =>
    items.some(
      ({ uploaded_by: uploader, size, received, delivered }) =>
        uploader &&
        (received < size ||
          Object.entries(delivered).some(
            ([code, bytes]) => bytes < size && !isUnreachable(code),
          )),
    );

  /** @type {() => void} */
  const refresh = throttled(
    async () => {
      if (isClosed || document.hidden) return;

      const requested = version.current;
      try {
        const { data } = await request('GET', '/alerts/{id}/attachments', {
          id,
        });
        items = data.items;
      } catch (error) {
        return patch(problem, messageOf(error));
      }

      version.loaded = requested;
      patch(problem);
      render();
      if (isTransferring()) refresh();
    },
    { pauseMs: 1000, factor: 10 },
  );

  /** @param {Api<'AttachmentStatus'>} item */
  async function remove({ name, sha256 }) {
    const headers = { 'If-Match': version.current };
    const question = t('files.removeTitle', { name: visibleName(name) });
    const isConfirmed = await confirmAction(
      question,
      t('common.remove'),
      h('p', t('files.removeHint')),
    );
    if (!isConfirmed) return;

    try {
      await request('PATCH', '/alerts/{id}', {
        id,
        body: { attachments: { remove: [sha256] } },
        headers,
      });
    } catch (error) {
      toast(isStaleWrite(error) ? t('selection.stale') : messageOf(error));
    }
  }

  /** @param {Api<'AttachmentStatus'>} item */
  function storedRow(item) {
    const { name, sha256, size, received, uploaded_by: uploader } = item;
    const delivered = Object.entries(uploader ? item.delivered : {});
    const complete = delivered
      .filter(([, bytes]) => bytes >= size)
      .map(([member]) => member);

    const save = () =>
      download(`/api/v1/alerts/${id}/attachments/${sha256}`, visibleName(name));

    return h(
      'li',
      { 'data-hash': sha256 },
      h(
        'p',
        { class: 'buttons' },
        fileName(item),
        uploader &&
          received >= size &&
          fileButton(t('files.download'), name, save),
        canWrite && fileButton(t('common.remove'), name, () => remove(item)),
      ),
      h(
        'p',
        { class: 'transfers' },
        !uploader && t('files.noContent'),
        uploader &&
          received < size &&
          progress(
            t('files.receiving', { percent: percentOf(received, size) }),
            received,
            size,
          ),
        complete.length > 0 &&
          h('span', t('files.delivered', { members: formatList(complete) })),
        delivered
          .filter(([, bytes]) => bytes < size)
          .map(([member, bytes]) =>
            progress(
              t('files.memberProgress', {
                member,
                percent: percentOf(bytes, size),
              }),
              bytes,
              size,
            ),
          ),
      ),
      h('small', h('code', t('files.hash', { hash: sha256 }))),
    );
  }

  /** @param {Upload} item */
  function uploadRow(item) {
    const { file, sentBytes, error } = item;

    const retry = () => {
      dismissUpload(item);
      upload(id, [file]);
    };

    return h(
      'li',
      h(
        'p',
        { class: 'buttons' },
        fileName(file),
        error && [
          fileButton(t('files.retry'), file.name, retry),
          fileButton(t('common.remove'), file.name, () => dismissUpload(item)),
        ],
      ),
      error
        ? h('p', { class: 'problem' }, error)
        : progress(
            t('files.uploading', { percent: percentOf(sentBytes, file.size) }),
            sentBytes,
            file.size,
          ),
    );
  }

  function render() {
    patch(list, items.map(storedRow), uploadsOf(id).map(uploadRow));
    warning.hidden = !items.length;
    picker.hidden = !canWrite;
    element.hidden =
      !canWrite && !list.hasChildNodes() && !problem.hasChildNodes();
  }

  uploadListeners.add(render);
  return {
    element,
    /**
     * @param {Alert} alert
     * @param {string | null} etag
     * @param {boolean} isWriter
     */
    update(alert, etag, isWriter) {
      version.current = etag;
      canWrite = isWriter;

      if (!alert.attachments?.length) {
        items = [];
      } else if (version.loaded !== etag || isTransferring()) {
        refresh();
      }

      render();
    },
    close() {
      isClosed = true;
      uploadListeners.delete(render);
    },
  };
}
