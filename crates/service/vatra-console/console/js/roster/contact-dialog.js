// The dialog that adds or edits one of our contacts with its shifts.

import { h, setChildren } from '../lib/dom.js';
import { isStaleWrite, request } from '../lib/api.js';
import { valueLabel } from '../lib/conflict-values.js';
import {
  changesOf,
  checkPhones,
  contactOf,
  errorAtRow,
  rebase,
  valuesOf,
} from './contact-draft.js';
import { emailRows, phoneRows, shiftRows } from './contact-rows.js';
import { errorLine, openDialog } from '../lib/dialog.js';
import {
  editedFields,
  isSame,
  keyFor,
  loadDraft,
  storeDraft,
} from '../lib/draft.js';
import { CONTACT_ROLES, PARTIES } from '../lib/enums.js';
import { controls } from '../lib/fields.js';
import { InputError, sendForm } from '../lib/form.js';
import { label, rich, t } from '../lib/i18n.js';
import { sealedBadge, tlpBadge } from '../lib/icons.js';
import { loadOnCall } from '../lib/live-updates.js';
import {
  allowedTlpLevels,
  audienceOptions,
  needsAudience,
} from '../alert/recipients.js';
import { zoneName } from '../lib/time.js';
import { toast } from '../lib/toast.js';

/** Maximum number of times that an edit is sent while others keep changing the contact. */
const ATTEMPTS_MAX = 3;

/** @typedef {{ data: Contact, etag: string | null }} Version */

/**
 * Loads the latest version of a contact, and the order of its numbers.
 * @param {string} id
 * @returns {Promise<Version>}
 */
export async function loadContact(id) {
  const version = await request('GET', '/contacts/{id}', { id });
  await loadOnCall();
  return version;
}

/**
 * Describes the value that another user has given to a field, or to rows, that the user has changed too.
 * @param {ReturnType<typeof rebase>[number]} clash
 */
function clashItem({ field, value }) {
  const texts = [value]
    .flat()
    .map(item =>
      typeof item === 'string'
        ? valueLabel(field, item)
        : valueLabel(`${field}/${item.id}`, JSON.stringify(item)),
    );

  return h(
    'li',
    rich('form.fieldChanged', {
      field: label('field', field),
      value: h('bdi', texts.join('; ') || t('common.emptyValue')),
    }),
    ' ',
    h('b', { class: 'stale' }, t('form.ownValueKept')),
  );
}

/**
 * Renders the controls, which edit `draft`.
 * @param {FormDraft<ContactValues>} draft
 * @param {Contact | null} contact
 */
function fields(draft, contact) {
  const { values } = draft;
  const { text, list, radios, checkboxes } = controls(values, onChange);
  const lists = [
    phoneRows(values, onChange),
    emailRows(values, onChange),
    shiftRows(values, !contact, onChange),
  ];
  const audience = checkboxes(
    'audience',
    t('field.audience'),
    audienceOptions(),
    String,
  );

  function onChange() {
    storeDraft(draft);
    audience.hidden = !needsAudience(values.tlp);
    for (const rows of lists) {
      rows.refresh();
    }
  }

  // The audience of a stored contact cannot change, so one without an audience cannot become restricted.
  const levels = allowedTlpLevels(contact?.tlp ?? null).filter(
    tlp => !contact || contact.audience || !needsAudience(tlp),
  );
  const readers =
    contact?.audience &&
    h(
      'p',
      rich('recipients.readableBy', { members: sealedBadge(contact.audience) }),
    );
  const zones = Intl.supportedValuesOf('timeZone').map(zoneName);

  onChange();
  return [
    text('name', t('contacts.name'), { required: true, maxlength: 256 }),
    radios('party', t('field.party'), [...PARTIES, ''], party =>
      party ? label('party', party) : t('contacts.noRole'),
    ),
    radios('role', t('contacts.role'), [...CONTACT_ROLES, ''], role =>
      role ? label('contactRole', role) : t('contacts.noRole'),
    ),
    text('team', t('contacts.team'), { maxlength: 256 }),
    text('tz', t('contacts.timeZone'), { list: 'zones' }),
    list('languages', t('roster.languages'), t('form.languageExample')),
    lists.map(rows => rows.element),
    radios('tlp', t('field.tlp'), levels, tlpBadge),
    contact ? readers : audience,
    h(
      'datalist',
      { id: 'zones' },
      zones.map(value => h('option', { value })),
    ),
  ];
}

/**
 * Opens the dialog for a new contact, or for a version of a stored one. An edit sends only what was changed.
 * @param {Version | null} opened
 */
export function openContactDialog(opened) {
  let version = opened;
  const draft = loadDraft(
    `contact.${version?.data.id ?? 'new'}`,
    valuesOf(version?.data ?? null),
  );

  const problem = errorLine();
  const form = h('form', { class: 'fields', onsubmit });

  // The second half of a double click must not confirm a clash that the first has found.
  const saveButton = h(
    'button',
    {
      class: 'primary',
      onclick: event => event.detail > 1 && event.preventDefault(),
    },
    t('contacts.save'),
  );

  /** @param {ReturnType<typeof rebase>} clashes */
  function render(clashes = []) {
    setChildren(
      form,
      h(
        'h2',
        { id: 'contact-title' },
        version ? t('contacts.edit') : t('contacts.add'),
      ),
      fields(draft, version?.data ?? null),
      clashes.length > 0 &&
        h('div', { class: 'notice' }, h('ul', clashes.map(clashItem))),
      problem,
      h(
        'p',
        { class: 'buttons' },
        saveButton,
        h(
          'button',
          { type: 'button', onclick: () => dialog.close() },
          t('common.back'),
        ),
        h('span', { class: 'grow' }),
        h(
          'button',
          { type: 'button', class: 'quiet', onclick: close },
          t('form.discard'),
        ),
      ),
    );
  }

  function close() {
    storeDraft(draft, false);
    dialog.close();
  }

  async function create() {
    const { values } = draft;
    const isSealed = needsAudience(values.tlp);
    if (isSealed && !values.audience.length) {
      throw new InputError('audience', t('form.recipientsRequired'));
    }

    const body = contactOf(values, isSealed);
    const headers = { 'Idempotency-Key': keyFor(draft, body) };
    storeDraft(draft);

    await request('POST', '/contacts', { body, headers }).catch(error => {
      throw errorAtRow(error, body, values);
    });
  }

  /**
   * Sends the edit. If the contact has changed, merges that and sends it again, unless the two edits clash.
   * @param {Version} base
   */
  async function update({ data: { id }, etag }, attempt = 1) {
    // Nothing is left if the contact already has the edit, as after a lost response.
    const body = changesOf(draft);
    if (isSame(body, {})) return;

    try {
      const headers = { 'If-Match': etag };
      await request('PATCH', '/contacts/{id}', { id, body, headers });
    } catch (error) {
      if (!isStaleWrite(error)) throw errorAtRow(error, body, draft.values);

      const latest = await loadContact(id);
      if (latest.data.status !== 'active') throw new Error(t('contacts.gone'));

      version = latest;
      const clashes = rebase(draft, latest.data);
      render(clashes);
      saveButton.focus();

      if (clashes.length || attempt === ATTEMPTS_MAX) throw error;
      await update(latest, attempt + 1);
    }
  }

  async function write() {
    checkPhones(draft.values.phones);
    if (version && !editedFields(draft).length) {
      throw new Error(t('form.noChanges'));
    }

    await (version ? update(version) : create());
    toast(t('contacts.saved', { name: draft.values.name }));
  }

  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (await sendForm(form, problem, write, t('contacts.clash'))) close();
  }

  // A restored draft can be older than the contact.
  render(version ? rebase(draft, version.data) : []);
  const dialog = openDialog(
    { class: 'editor', 'aria-labelledby': 'contact-title' },
    form,
  );
}
