// Builds DOM elements and updates the rendered ones. A string always becomes text, never markup.

/** @typedef {Node | string | number | false | null | undefined | Children} Child */
/** @typedef {Child[]} Children */
/** @typedef {string | number | boolean | null | undefined | ((event: Event) => void) | Record<string, string>} Value */

const SVG_TAGS = new Set(["svg", "path"]);
const HANDLERS = /** @type {const} */ (["onclick", "oninput", "onsubmit"]);

/**
 * @param {string} name A tag with its classes, such as `span.pill.good`.
 * @param {Record<string, Value>} attributes
 * @param {Children} children
 */
export function h(name, attributes = {}, ...children) {
  const [tag = "div", ...classes] = name.split(".");
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  element.classList.add(...classes.filter(Boolean));
  for (const [key, value] of Object.entries(attributes)) {
    if (value === null || value === undefined || value === false) continue;
    if (typeof value === "function") Object.assign(element, { [key]: value });
    else if (typeof value === "object") Object.assign(element.style, value);
    else element.setAttribute(key, value === true ? "" : String(value));
  }
  append(element, children);
  return element;
}

/** @param {Element} parent @param {Child} child */
function append(parent, child) {
  if (Array.isArray(child)) for (const one of child) append(parent, one);
  else if (child instanceof Node) parent.append(child);
  else if (child !== null && child !== undefined && child !== false) parent.append(String(child));
}

/**
 * Changes only what differs, so that focus, selection and scroll positions outlast a refresh.
 * @param {Element} shown
 * @param {Node[]} wanted
 */
export function update(shown, wanted) {
  wanted.forEach((node, at) => {
    const old = shown.childNodes[at];
    if (!old) shown.append(node);
    else if (old.nodeName !== node.nodeName || keyOf(old) !== keyOf(node)) old.replaceWith(node);
    else if (isElement(old) && isElement(node)) updateElement(old, node);
    else if (old.nodeValue !== node.nodeValue) old.nodeValue = node.nodeValue;
  });
  while (shown.childNodes.length > wanted.length) shown.lastChild?.remove();
}

/** @param {HTMLElement | SVGElement} shown @param {HTMLElement | SVGElement} wanted */
function updateElement(shown, wanted) {
  for (const name of shown.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) shown.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (shown.getAttribute(name) === value) continue;
    // The page's security policy forbids the attribute, but not the property.
    if (name === "style") shown.style.cssText = value;
    else shown.setAttribute(name, value);
    // Once a field was typed in, the attribute no longer changes its text.
    if (name === "value" && shown instanceof HTMLInputElement && shown.value !== value) shown.value = value;
  }
  for (const handler of HANDLERS) Object.assign(shown, { [handler]: wanted[handler] });
  update(shown, [...wanted.childNodes]);
}

/** @param {Node} node @returns {node is HTMLElement | SVGElement} */
function isElement(node) {
  return node.nodeType === Node.ELEMENT_NODE;
}

/** An element with a different key is replaced, and does not inherit the focus. @param {Node} node */
function keyOf(node) {
  return isElement(node) ? node.dataset.key : undefined;
}

/** Returns the fields of the form that was submitted. @param {Event} event */
export function submitted(event) {
  event.preventDefault();
  const fields = new FormData(/** @type {HTMLFormElement} */ (event.target));
  return (/** @type {string} */ name) => String(fields.get(name) ?? "");
}

/** Returns the text in the field that has changed. @param {Event} event */
export function typed(event) {
  return /** @type {HTMLInputElement} */ (event.target).value;
}
