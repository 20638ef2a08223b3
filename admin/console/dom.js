// Builds and updates the DOM. Strings always become text nodes, so data is never parsed as HTML.

const svgTags = new Set(['svg', 'path', 'rect', 'line', 'text', 'title']);
const handlers = ['onclick', 'oninput', 'onchange', 'onpointermove', 'onpointerleave'];

// Control characters and bidirectional overrides could disguise a name, so they are shown as escapes.
const invisible = /[\0-\x08\x0b-\x1f\x7f-\x9f\u200b\u200e\u200f\u202a-\u202e\u2066-\u2069]/g;
export const reveal = text => text.replace(invisible, c => '\\u' + c.charCodeAt(0).toString(16).padStart(4, '0'));

// In running text, the path of a documentation page becomes a link to this node's copy.
const proseTags = new Set(['p', 'div', 'dd', 'span']);
const docsPath = /(?<![\w/])(docs\/[\w/-]+\.md(?:#[\w-]+)?)/;
const linkDocs = text => text.split(docsPath).map((part, i) => (i % 2 ? h('a', {href: part}, part) : part));

// h('td.num', {title: 'x'}, ...children) creates an element. The attributes are optional. Children
// and attributes that are null, undefined or false are omitted.
export function h(selector, ...children) {
  const [tag, ...classes] = selector.split('.');
  const el = svgTags.has(tag) ? document.createElementNS('http://www.w3.org/2000/svg', tag) : document.createElement(tag);
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [name, value] of Object.entries(attributes)) {
    if (handlers.includes(name)) el[name] = value;
    else if (value != null && value !== false) el.setAttribute(name, value);
  }
  el.classList.add(...classes.filter(Boolean));
  for (const child of children.flat(Infinity)) {
    if (child == null || child === false || child === '') continue;
    if (child instanceof Node) el.append(child);
    else if (proseTags.has(tag)) el.append(...linkDocs(reveal(String(child))));
    else el.append(reveal(String(child)));
  }
  return el;
}

// patch makes the children of current equal those of next. It keeps unchanged nodes, so that a
// refresh preserves the focus, the text selection and the scroll position.
export function patch(current, next) {
  const wanted = [...next.childNodes];
  while (current.childNodes.length > wanted.length) current.lastChild.remove();
  wanted.forEach((want, i) => {
    const have = current.childNodes[i];
    if (!have) current.append(want);
    else if (have.nodeName !== want.nodeName) have.replaceWith(want);
    else if (have instanceof Element) patchElement(have, want);
    else if (have.data !== want.data) have.data = want.data;
  });
}

function patchElement(have, want) {
  for (const name of have.getAttributeNames()) if (!want.hasAttribute(name)) have.removeAttribute(name);
  for (const {name, value} of want.attributes) if (have.getAttribute(name) !== value) have.setAttribute(name, value);
  for (const name of handlers) have[name] = want[name];
  const value = want.value;
  patch(have, want);
  if (have.matches('input, select') && have !== document.activeElement) have.value = value;
}
