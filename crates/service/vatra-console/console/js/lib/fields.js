// Form controls for alert fields, and the display of field values.

import { h } from './dom.js';
import { label, t } from './i18n.js';
import { tlpText } from './icons.js';

/**
 * Label functions for the fields that have enum values.
 * @type {Record<string, (value: string) => string>}
 */
export const VALUE_LABELS = {
  actions: value => label('action', value),
  certainty: value => label('certainty', value),
  class: value => label('class', value),
  handling: value => label('handling', value),
  kind: value => label('kind', value),
  party: value => label('party', value),
  role: value => label('contactRole', value),
  sectors: value => label('sector', value),
  severity: value => label('severity', value),
  status: value => label('alertStatus', value),
  tlp: tlpText,
  urgency: value => label('urgency', value),
};

/**
 * Formats one value of an alert field as text.
 * @param {string} field
 * @param {unknown} value
 */
export function fieldValueLabel(field, value) {
  if (value === null || value === undefined) return t('common.emptyValue');

  const text = String(value);
  if (/^\d{4}-\d\d-\d\dT/.test(text)) {
    return t('time.utc', { time: text.slice(0, 16).replace('T', ' ') });
  }

  return VALUE_LABELS[field]?.(text) ?? text;
}

/**
 * @param {'label' | 'div'} tag
 * @param {string} field
 * @param {string} caption
 * @param {Child} control
 */
const fieldRow = (tag, field, caption, control) =>
  h(
    tag,
    { class: 'line', 'data-field': field },
    h('span', caption),
    h('div', control),
  );

/**
 * Returns constructors for controls that show `values` and, when edited, update it and call `onChange`.
 * @template {Record<string, string | string[] | object[] | null>} Values
 * @param {Values} values
 * @param {() => void} onChange
 */
export function controls(values, onChange) {
  /**
   * @param {string} field
   * @param {string | string[]} value
   */
  const onInput = (field, value) => {
    Object.assign(values, { [field]: value });
    onChange();
  };

  /** @param {string} field */
  const listOf = field => /** @type {string[]} */ (values[field]);

  /**
   * @param {string} field
   * @param {string} value
   * @param {boolean} disabled
   */
  const radio = (field, value, disabled) =>
    h('input', {
      type: 'radio',
      name: field,
      value,
      checked: values[field] === value,
      disabled,
      onchange: () => onInput(field, value),
    });

  /**
   * @param {string} field
   * @param {string} value
   */
  const checkbox = (field, value) =>
    h('input', {
      type: 'checkbox',
      name: field,
      value,
      checked: listOf(field).includes(value),
      onchange: event => {
        const others = listOf(field).filter(item => item !== value);
        onInput(field, event.target.checked ? [...others, value] : others);
      },
    });

  return {
    /**
     * @param {FieldOf<Values, string>} field
     * @param {string} caption
     * @param {Props<HTMLInputElement>} props
     */
    text: (field, caption, props) =>
      fieldRow(
        'label',
        field,
        caption,
        h('input', {
          name: field,
          value: values[field],
          oninput: event => onInput(field, event.target.value),
          ...props,
        }),
      ),

    /**
     * @param {FieldOf<Values, string>} field
     * @param {string} caption
     * @param {number} rows
     */
    textArea: (field, caption, rows) =>
      fieldRow(
        'label',
        field,
        caption,
        h(
          'textarea',
          {
            name: field,
            rows,
            oninput: event => onInput(field, event.target.value),
          },
          String(values[field]),
        ),
      ),

    /**
     * A comma-separated list. `normalize` is applied to each item.
     * @param {FieldOf<Values, string[]>} field
     * @param {string} caption
     * @param {string} placeholder
     * @param {(item: string) => string} [normalize]
     */
    list: (field, caption, placeholder, normalize = item => item) =>
      fieldRow(
        'label',
        field,
        caption,
        h('input', {
          name: field,
          placeholder,
          value: listOf(field).join(', '),
          oninput: event =>
            onInput(
              field,
              event.target.value
                .split(/[,;\s]+/)
                .filter(Boolean)
                .map(normalize),
            ),
        }),
      ),

    /**
     * A date and time in UTC.
     * @param {FieldOf<Values, string>} field
     * @param {string} caption
     */
    time: (field, caption) =>
      fieldRow(
        'label',
        field,
        caption,
        h('input', {
          type: 'datetime-local',
          name: field,
          value: values[field]?.slice(0, 16),
          onchange: event =>
            onInput(field, event.target.value && `${event.target.value}:00Z`),
        }),
      ),

    /**
     * @template {string} T
     * @param {FieldOf<Values, string | null>} field
     * @param {string} caption
     * @param {T[]} options
     * @param {(value: T) => Child} render
     * @param {boolean} [disabled]
     */
    radios: (field, caption, options, render, disabled = false) =>
      fieldRow(
        'div',
        field,
        caption,
        h(
          'div',
          { class: 'choice', role: 'radiogroup', 'aria-label': caption },
          options.map(value =>
            h('label', radio(field, value, disabled), render(value)),
          ),
        ),
      ),

    /**
     * @param {FieldOf<Values, string[]>} field
     * @param {string} caption
     * @param {string[]} options
     * @param {(value: string) => Child} render
     */
    checkboxes: (field, caption, options, render) =>
      fieldRow(
        'div',
        field,
        caption,
        h(
          'div',
          { class: 'checkboxes', role: 'group', 'aria-label': caption },
          options.map(value =>
            h('label', checkbox(field, value), render(value)),
          ),
        ),
      ),
  };
}
