// Builds DOM nodes, and updates a page in place. Strings always become text nodes.

const SVG = 'http://www.w3.org/2000/svg';
const SVG_TAGS = new Set(['svg', 'g', 'path', 'line', 'rect', 'circle', 'text', 'title']);
// Form state, which lives in properties and not in attributes.
const FORM_STATE = ['value', 'checked'];

// The properties that each element was last rendered with.
const rendered = new WeakMap();

// Returns an element. `selector` is a tag with optional classes, such as 'a.button'. The properties
// are optional: attributes, `class`, a `style` object, `on...` handlers, and a `key` that
// identifies the element among its siblings. Children that are null or false are skipped.
export function h(selector, ...rest) {
  const properties = rest[0]?.constructor === Object ? rest.shift() : {};
  const [tag, ...classes] = selector.split('.');
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS(SVG, tag)
    : document.createElement(tag);
  element.append(...toNodes(rest));
  const className = [...classes, properties.class].filter(Boolean).join(' ');
  setProperties(element, { ...properties, class: className || null });
  return element;
}

// Makes the children of `parent` equal to `children`. Existing nodes are reused, so the focus, the
// selection, scroll positions and typed text survive.
export function patch(parent, ...children) {
  const unused = new Map();
  for (const node of parent.childNodes) {
    const id = identity(node);
    if (!unused.has(id)) unused.set(id, []);
    unused.get(id).push(node);
  }
  const nodes = toNodes(children).map((node) => update(unused.get(identity(node))?.shift(), node));
  for (const node of [...unused.values()].flat()) node.remove();
  let next = parent.firstChild;
  for (const node of nodes) {
    if (node === next) next = node.nextSibling;
    else parent.insertBefore(node, next);
  }
}

function toNodes(children) {
  return children
    .flat(Infinity)
    .filter((child) => child != null && child !== false && child !== '')
    .map((child) => (child instanceof Node ? child : document.createTextNode(child)));
}

// Nodes with the same identity can stand in for each other.
function identity(node) {
  return `${node.nodeName} ${rendered.get(node)?.key ?? node.classList?.[0]}`;
}

// Returns the node to show: `current` with the content of `wanted`, or else `wanted` itself.
function update(current, wanted) {
  if (!current || current === wanted) return wanted;
  if (current instanceof Text) {
    if (current.data !== wanted.data) current.data = wanted.data;
  } else {
    patch(current, [...wanted.childNodes]);
    setProperties(current, rendered.get(wanted));
  }
  return current;
}

// Applies only the properties that differ from the last rendering, and so keeps the user's input.
function setProperties(element, properties) {
  const previous = rendered.get(element) ?? {};
  for (const name of Object.keys({ ...previous, ...properties })) {
    const value = properties[name];
    if (name !== 'key' && value !== previous[name]) setProperty(element, name, value);
  }
  rendered.set(element, properties);
}

function setProperty(element, name, value) {
  if (name.startsWith('on')) {
    element[name] = value;
  } else if (FORM_STATE.includes(name)) {
    if (element[name] !== value) element[name] = value ?? '';
  } else if (name === 'style') {
    for (const property of [...element.style]) element.style.removeProperty(property);
    for (const [property, text] of Object.entries(value ?? {})) {
      element.style.setProperty(property.replace(/[A-Z]/g, '-$&').toLowerCase(), text);
    }
  } else if (value == null) {
    element.removeAttribute(name);
  } else if (typeof value === 'boolean' && !/^aria-|^spellcheck$/.test(name)) {
    element.toggleAttribute(name, value);
  } else {
    element.setAttribute(name, value);
  }
}
