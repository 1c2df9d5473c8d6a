// Construction and update of elements. A string always becomes a text node, so no name can become markup.

const SVG_TAGS = new Set(["svg", "path"]);

/** Returns an element. `selector` is a tag with classes, such as `td.number`. Attributes may precede the children. */
export function element(selector, ...children) {
  const [tag, ...classes] = selector.split(".");
  const node = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  node.classList.add(...classes.filter(Boolean));
  if (children[0]?.constructor === Object) {
    for (const [name, value] of Object.entries(children.shift())) {
      if (isPresent(value)) setAttribute(node, name, value);
    }
  }
  node.append(...children.flat(Infinity).filter(isPresent));
  return node;
}

/** Gives a container these children. Nodes stay where they can, and so do the focus and the selection. */
export function render(container, ...children) {
  patchChildren(container, element("div", children));
}

/** Gives a node the attributes and the content of another one. */
export function patch(node, wanted) {
  if (node.isEqualNode(wanted)) return;
  if (node.nodeName !== wanted.nodeName || node.nodeType === Node.TEXT_NODE) {
    node.replaceWith(wanted);
    return;
  }
  for (const name of node.getAttributeNames()) {
    if (!wanted.hasAttribute(name)) node.removeAttribute(name);
  }
  for (const { name, value } of wanted.attributes) {
    if (node.getAttribute(name) !== value) setAttribute(node, name, value);
  }
  patchChildren(node, wanted);
}

function patchChildren(node, wanted) {
  const children = [...wanted.childNodes];
  while (node.childNodes.length > children.length) node.lastChild.remove();
  for (const [index, child] of children.entries()) {
    if (index < node.childNodes.length) patch(node.childNodes[index], child);
    else node.append(child);
  }
}

function setAttribute(node, name, value) {
  // The content security policy forbids the attribute `style`, but allows the property.
  if (name === "style") node.style.cssText = value;
  else node.setAttribute(name, value);
}

function isPresent(value) {
  return value !== null && value !== undefined && value !== false;
}
