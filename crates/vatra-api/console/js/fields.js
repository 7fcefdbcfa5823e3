// Controls of the publishing form. Each stands in a line that a refusal of its field can point at.

import { h } from './dom.js';
import { plain } from './words.js';

const lineOf = (tag, field, label, control) =>
  h(tag, { class: 'line', 'data-field': field }, h('span', label), h('div', control));

/** Makes controls for `values`; `write(field, value)` takes what is entered. */
export function controls(values, write) {
  const radio = (field, value, disabled) => h('input', {
    type: 'radio', name: field, value, checked: values[field] === value, disabled, onchange: () => write(field, value),
  });
  const box = (field, value) => h('input', { type: 'checkbox', name: field, value,
    checked: values[field].includes(value), onchange: event => {
    const others = values[field].filter(item => item !== value);
    write(field, event.target.checked ? [...others, value] : others);
  } });
  return {
    text: (field, label, props) => lineOf('label', field, label,
      h('input', { name: field, value: values[field], oninput: event => write(field, event.target.value), ...props })),

    longText: (field, label, rows) => lineOf('label', field, label,
      h('textarea', { name: field, rows, oninput: event => write(field, event.target.value) }, values[field])),

    /** Words between commas; `read` puts each into its usual form. */
    words: (field, label, placeholder, read = word => word) => lineOf('label', field, label, h('input', {
      name: field, placeholder, value: values[field].join(', '),
      oninput: event => write(field, event.target.value.split(/[,;\s]+/).filter(Boolean).map(read)),
    })),

    /** A time in UTC. */
    time: (field, label) => lineOf('label', field, label, h('input', {
      type: 'datetime-local', name: field, value: values[field].slice(0, 16),
      onchange: event => write(field, event.target.value && `${event.target.value}:00Z`),
    })),

    one: (field, label, options, show, disabled = false) => lineOf('div', field, label,
      h('div', { class: 'choice', role: 'radiogroup', 'aria-label': label },
        options.map(value => h('label', radio(field, value, disabled), show(value))))),

    several: (field, label, options, show = plain) => lineOf('div', field, label,
      h('div', { class: 'several', role: 'group', 'aria-label': label },
        options.map(value => h('label', box(field, value), show(value))))),
  };
}

/** Puts a refusal at its field, with the focus; `null` takes the last one away. False when no line has the field. */
export function refuseField(form, error) {
  const last = form.querySelector('.refused');
  last?.classList.remove('refused');
  last?.querySelector('.problem').remove();
  for (const name of ['aria-invalid', 'aria-describedby']) form.querySelector(`[${name}]`)?.removeAttribute(name);
  const line = error?.field && form.querySelector(`[data-field="${error.field}"]`);
  if (!line) return false;
  line.classList.add('refused');
  line.lastElementChild.append(h('p', { class: 'problem', role: 'alert', id: 'refusal' }, error.message));
  const details = line.closest('details');
  if (details) details.open = true;
  const control = line.querySelector('input, textarea');
  control.setAttribute('aria-invalid', 'true');
  control.setAttribute('aria-describedby', 'refusal');
  control.focus();
  return true;
}
