// TeX as MathML. This module is loaded with the first formula. Temml builds DOM nodes, so no part of
// a formula is ever parsed as HTML, and without "trust" it refuses links, images, classes and styles.

import temml from 'temml';
import 'temml/dist/Temml-Local.css';
import { readFormula } from './formulas';

/** With its own macros or column count, a short formula could take minutes. */
const unbounded = /\\(?:[gex]?def|(?:future)?let|(?:new|renew|provide)command)(?![a-z])|\{align(?:ed)?at\*?\}(?!\{\d\})/;
const maxSize: [em: number, pt: number] = [20, 200];

/** typeset replaces the TeX in an element. What it cannot read stays as it was written. */
export function typeset(element: HTMLElement): void {
  const { tex, display } = readFormula(element.textContent);
  if (unbounded.test(tex)) return;
  const box = document.createElement('span');
  try {
    temml.render(tex, box, { displayMode: display, throwOnError: true, trust: false, maxSize });
  } catch {
    return;
  }
  // \label and \ref need no trust, but could take an id of the page or change its address.
  for (const node of box.querySelectorAll('[id], [href]')) {
    node.removeAttribute('id');
    node.removeAttribute('href');
  }
  element.replaceChildren(...box.childNodes);
}
