// DOM construction and patching. Alert text is untrusted: it only ever becomes text nodes, never markup.

const SVG_NAMESPACE = 'http://www.w3.org/2000/svg';

/**
 * The event handlers of each element, by event type. Unlike listeners, they can be passed to another element.
 * @type {WeakMap<EventTarget, Record<string, EventListener>>}
 */
const handlers = new WeakMap();

/** @param {Event} event */
const dispatch = event =>
  handlers.get(required(event.currentTarget))?.[event.type]?.(event);

/**
 * @param {Node} node
 * @param {Record<string, EventListener> | undefined} byType
 */
function setHandlers(node, byType) {
  if (!byType) {
    handlers.delete(node);
    return;
  }

  handlers.set(node, byType);
  for (const type of Object.keys(byType)) {
    node.addEventListener(type, dispatch);
  }
}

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
      setHandlers(element, {
        ...handlers.get(element),
        [name.slice(2)]: /** @type {EventListener} */ (value),
      });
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

// Controls and elements with internal state. Unless they have a key, `patch` keeps or replaces them as a whole.
const STATEFUL = 'a, button, input, select, textarea, form, details, svg';

/**
 * @param {Element} old
 * @param {Element} next
 */
const isSameContainer = (old, next) =>
  !old.matches(STATEFUL) &&
  old.cloneNode(false).isEqualNode(next.cloneNode(false));

/** @param {Node} node */
const keyOf = node =>
  node instanceof Element ? node.getAttribute('data-key') : null;

/**
 * Updates the children of `element` by diffing. Unchanged nodes are kept, which preserves focus, open sections and
 * clicks in progress. A child with a `data-key` is matched by that key wherever it moves, and the others by position.
 *
 * A kept node takes the handlers of its successor, so that it acts on the data that was rendered last. A handler must
 * therefore reach its element through the event. An element that the caller reuses must stay at the same position.
 * @param {Element} element
 * @param {...Child} children
 */
export function patch(element, ...children) {
  const current = [...element.childNodes];
  const keyed = new Map(current.filter(keyOf).map(node => [keyOf(node), node]));
  const unkeyed = current.filter(node => !keyOf(node));

  const nodes = [];
  for (const child of flatten(children)) {
    const next = child instanceof Node ? child : new Text(child);
    const key = keyOf(next);
    const old = key ? keyed.get(key) : unkeyed.shift();

    // A duplicate key must not hide a child.
    keyed.delete(key);
    nodes.push(old ? reconcile(old, next) : next);
  }

  reorder(element, nodes);
}

/**
 * Updates `old` to match `next` and returns it, or returns `next` if it must be replaced.
 * @param {Node} old
 * @param {Node} next
 */
function reconcile(old, next) {
  if (old === next) return old;

  if (old.isEqualNode(next)) {
    adoptHandlers(old, next);
    return old;
  }

  if (!(old instanceof Element && next instanceof Element)) return next;

  if (keyOf(old)) {
    copyAttributes(old, next);
  } else if (!isSameContainer(old, next)) {
    return next;
  }

  setHandlers(old, handlers.get(next));
  patch(old, ...next.childNodes);
  return old;
}

/**
 * Gives the tree `old` the handlers of the equal tree `next`.
 * @param {Node} old
 * @param {Node} next
 */
function adoptHandlers(old, next) {
  setHandlers(old, handlers.get(next));
  for (const [index, child] of old.childNodes.entries()) {
    adoptHandlers(child, next.childNodes[index]);
  }
}

/**
 * @param {Element} old
 * @param {Element} next
 */
function copyAttributes(old, next) {
  for (const name of old.getAttributeNames()) {
    if (!next.hasAttribute(name)) old.removeAttribute(name);
  }

  for (const { name, value } of next.attributes) {
    old.setAttribute(name, value);
  }
}

/**
 * Sets the children and their order. A child that stays keeps the focus.
 * @param {Element} element
 * @param {Node[]} children
 */
export function reorder(element, children) {
  const wanted = new Set(children);
  for (const child of [...element.childNodes]) {
    if (!wanted.has(child)) child.remove();
  }

  let cursor = element.firstChild;
  for (const child of children) {
    // Moving a node takes the focus from it, so the others move around that one.
    const hasFocus =
      child.parentNode === element && child.contains(document.activeElement);

    if (child === cursor || hasFocus) {
      cursor = child.nextSibling;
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
