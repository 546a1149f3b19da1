// Prints the text of the Overview's verdict for each reply in ./replies.json, as a JSON array.
//
// It runs the page's own modules without a browser, so that CI can cover every kind of problem.
// The tests in browser/ cover the layout.

import { cpSync, readFileSync, writeFileSync } from 'node:fs';
import { fileURLToPath, pathToFileURL } from 'node:url';

// As much of an element as dom.js uses to build one.
class Element {
  textContent = '';
  append(...nodes) {
    this.textContent += nodes.map((node) => node.textContent).join('');
  }
  setAttribute() {}
  removeAttribute() {}
  toggleAttribute() {}
}

globalThis.Node = Element;
globalThis.location = new URL('http://localhost/');
globalThis.history = { replaceState() {} };
globalThis.addEventListener = () => {};
globalThis.document = {
  addEventListener() {},
  createElement: () => new Element(),
  createElementNS: () => new Element(),
  createTextNode: (textContent) => ({ textContent }),
};

// Node.js takes `.js` for a module only inside such a package.
const source = fileURLToPath(new URL('../../../src/console/web', import.meta.url));
cpSync(source, 'web', { recursive: true });
writeFileSync('web/package.json', JSON.stringify({ type: 'module' }));
const { verdictCard } = await import(pathToFileURL('web/pages/overview/verdict.js'));

const replies = JSON.parse(readFileSync('replies.json'));
console.log(JSON.stringify(replies.map((reply) => verdictCard(reply).textContent)));
