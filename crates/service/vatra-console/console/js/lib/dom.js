// DOM construction and patching. Alert text is untrusted: it only ever becomes text nodes, never markup.

const SVG_NAMESPACE = 'http://www.w3.org/2000/svg';

/**
 * Returns `value`, which the structure of the page or the order of calls guarantees to exist.
 * @template T
 * @param {T | null | undefined} value
 */
export function required(value) {
  if (value === null || value === undefined) {
    throw new TypeError('a required value is missing');
  }
  return value;
}

/**
 * Returns the nearest HTML element around the target of `event` that matches `selector`.
 * @param {Event} event
 * @param {string} selector
 * @returns {HTMLElement | null}
 */
export const closestTo = (event, selector) =>
  /** @type {Element} */ (event.target).closest(selector);

/** @param {Child[]} children */
const flatten = children =>
  /** @type {unknown[]} */ (children)
    .flat(Infinity)
    .filter(child => child !== null && child !== undefined && child !== false)
    .map(child => (child instanceof Node ? child : String(child)));

/**
 * @param {unknown} value
 * @returns {value is Record<string, unknown>}
 */
const isProps = value => value?.constructor === Object;

/**
 * @template {Element} E
 * @param {E} element
 * @param {Props<E> | Child} first
 * @param {Child[]} rest
 */
function build(element, first, rest) {
  for (const [name, value] of Object.entries(isProps(first) ? first : {})) {
    if (value === undefined || value === null || value === false) continue;

    if (name.startsWith('on')) {
      element.addEventListener(
        name.slice(2),
        /** @type {EventListener} */ (value),
      );
    } else if (
      name in element &&
      typeof value !== 'string' &&
      typeof value !== 'number'
    ) {
      Object.assign(element, { [name]: value });
    } else {
      element.setAttribute(name, value === true ? '' : String(value));
    }
  }

  element.append(...flatten(isProps(first) ? rest : [first, ...rest]));
  return element;
}

/**
 * Creates an HTML element: `h('a', { href: '#', class: 'x' }, text, otherElement)` or `h('b', text)`.
 * @template {keyof HTMLElementTagNameMap} Tag
 * @param {Tag} tag
 * @param {Props<HTMLElementTagNameMap[Tag]> | Child} [first]
 * @param {...Child} rest
 */
export const h = (tag, first, ...rest) =>
  build(document.createElement(tag), first, rest);

/**
 * Creates an SVG element. Takes the same arguments as `h`.
 * @param {keyof SVGElementTagNameMap} tag
 * @param {Props<SVGElement> | Child} [first]
 * @param {...Child} rest
 */
export const svg = (tag, first, ...rest) =>
  build(document.createElementNS(SVG_NAMESPACE, tag), first, rest);

/**
 * Replaces all children of `element`.
 * @param {Element} element
 * @param {...Child} children
 */
export const setChildren = (element, ...children) =>
  element.replaceChildren(...flatten(children));

/**
 * Puts `separator` between independent labels or sentences, skipping the absent ones.
 * @param {string} separator
 * @param {...Child} items
 */
export const separated = (separator, ...items) =>
  items.filter(Boolean).map((item, index) => [index > 0 && separator, item]);

// Elements with listeners or internal state. `patch` keeps or replaces them as a whole.
const STATEFUL = 'a, button, input, select, textarea, form, details, svg';

/**
 * @param {Node} old
 * @param {Node} next
 */
const isSameContainer = (old, next) =>
  old instanceof Element &&
  next instanceof Element &&
  !old.matches(STATEFUL) &&
  old.cloneNode(false).isEqualNode(next.cloneNode(false));

/**
 * Updates the children of `element` by diffing. Unchanged nodes are kept, which preserves focus, open sections and
 * clicks in progress. Kept nodes retain their old listeners, so listeners must read the state when they run. An
 * element that the caller reuses must stay at the same index.
 * @param {Element} element
 * @param {...Child} children
 */
export function patch(element, ...children) {
  const next = flatten(children).map(child =>
    child instanceof Node ? child : new Text(child),
  );

  for (const [index, child] of next.entries()) {
    const old = element.childNodes[index];
    if (!old) {
      element.append(child);
      continue;
    }
    if (old === child || old.isEqualNode(child)) continue;

    if (isSameContainer(old, child)) {
      patch(/** @type {Element} */ (old), ...child.childNodes);
    } else {
      old.replaceWith(child);
    }
  }

  while (element.childNodes.length > next.length) {
    element.lastChild?.remove();
  }
}

/**
 * Sets the child elements and their order, without detaching the ones that stay.
 * @param {Element} element
 * @param {Element[]} children
 */
export function reorder(element, children) {
  const wanted = new Set(children);
  for (const child of [...element.children]) {
    if (!wanted.has(child)) child.remove();
  }

  let cursor = element.firstElementChild;
  for (const child of children) {
    if (child === cursor) {
      cursor = child.nextElementSibling;
    } else {
      element.insertBefore(child, cursor);
    }
  }
}

/**
 * Creates text that only screen readers present.
 * @param {Child} text
 */
export const srOnly = text => h('span', { class: 'sr' }, text);

/**
 * Renders a keyboard key.
 * @param {Child} text
 */
export const kbd = text => h('kbd', text);

/**
 * Renders a line in which backticks delimit code.
 * @param {string} line
 * @param {(text: string) => Child} [renderText] Renders the text outside the backticks.
 */
export const inlineCode = (line, renderText = text => text) =>
  line
    .split(/`([^`]+)`/)
    .map((part, index) => (index % 2 ? h('code', part) : renderText(part)));
