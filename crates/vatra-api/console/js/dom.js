// DOM construction and patching. Alert text is untrusted: it only ever becomes text nodes, never markup.

const SVG_NAMESPACE = 'http://www.w3.org/2000/svg';

const flatten = children => children.flat(Infinity)
  .filter(child => child !== null && child !== undefined && child !== false);

function build(element, first, rest) {
  const hasProps = first?.constructor === Object;
  for (const [name, value] of Object.entries(hasProps ? first : {})) {
    if (value === undefined || value === null || value === false) continue;
    if (name.startsWith('on')) element.addEventListener(name.slice(2), value);
    else if (name in element && typeof value !== 'string' && typeof value !== 'number') element[name] = value;
    else element.setAttribute(name, value === true ? '' : value);
  }
  element.append(...flatten(hasProps ? rest : [first, ...rest]));
  return element;
}

/** Creates an HTML element: `h('a', { href: '#', class: 'x' }, text, otherElement)` or `h('b', text)`. */
export const h = (tag, first, ...rest) => build(document.createElement(tag), first, rest);

/** Creates an SVG element. Takes the same arguments as `h`. */
export const svg = (tag, first, ...rest) => build(document.createElementNS(SVG_NAMESPACE, tag), first, rest);

/** Replaces all children of `element`. */
export const setChildren = (element, ...children) => element.replaceChildren(...flatten(children));

/** Puts `separator` between independent labels or sentences, skipping the absent ones. */
export const separated = (separator, ...items) => items.filter(Boolean)
  .map((item, index) => [index > 0 && separator, item]);

// Elements with listeners or internal state. `patch` keeps or replaces them as a whole.
const STATEFUL = 'a, button, input, select, textarea, form, details, svg';

const isSameContainer = (old, next) => old instanceof Element && next instanceof Element && !old.matches(STATEFUL)
  && old.cloneNode(false).isEqualNode(next.cloneNode(false));

/**
 * Updates the children of `element` by diffing. Unchanged nodes are kept, which preserves focus, open sections and
 * clicks in progress. Kept nodes retain their old listeners, so listeners must read the state when they run. An
 * element that the caller reuses must stay at the same index.
 */
export function patch(element, ...children) {
  const next = flatten(children).map(child => (child instanceof Node ? child : new Text(child)));
  next.forEach((child, index) => {
    const old = element.childNodes[index];
    if (!old) element.append(child);
    else if (old === child || old.isEqualNode(child)) return;
    else if (isSameContainer(old, child)) patch(old, ...child.childNodes);
    else old.replaceWith(child);
  });
  while (element.childNodes.length > next.length) element.lastChild.remove();
}

/** Sets the child elements and their order, without detaching the ones that stay. */
export function reorder(element, children) {
  const wanted = new Set(children);
  for (const child of [...element.children]) if (!wanted.has(child)) child.remove();
  let cursor = element.firstElementChild;
  for (const child of children) {
    if (child === cursor) cursor = cursor.nextElementSibling;
    else element.insertBefore(child, cursor);
  }
}

/** Creates text that only screen readers present. */
export const srOnly = text => h('span', { class: 'sr' }, text);

/** Renders a keyboard key. */
export const kbd = text => h('kbd', text);

/** Renders a line in which backticks delimit code. */
export const inlineCode = line => line.split('`').map((part, index) => (index % 2 ? h('code', part) : part));

/** Renders a Markdown subset: paragraphs, lists and inline code. Links stay plain text, as they may be malicious. */
export function markdown(text) {
  return (text ?? '').split(/\n{2,}/).map(block => {
    const lines = block.split('\n');
    const isList = lines.every(line => /^[-*] /.test(line));
    return isList ? h('ul', lines.map(line => h('li', inlineCode(line.slice(2))))) : h('p', inlineCode(lines.join(' ')));
  });
}
