// The text of a PDF. This module and its library are loaded only when one is attached.

import { getDocument, PDFWorker, type PDFDocumentProxy } from 'pdfjs-dist/legacy/build/pdf.mjs';
import workerURL from 'pdfjs-dist/legacy/build/pdf.worker.min.mjs?url';
import { bytes, count } from '../lib/format';

const patienceSeconds = 120;

interface Policies {
  createPolicy(name: string, rules: { createScriptURL: () => string }): { createScriptURL(input: string): string };
}

// The page's security policy allows no plain string as a script's address. This one yields only the library's worker.
const policy = (globalThis as { trustedTypes?: Policies }).trustedTypes?.createPolicy('pdf-worker', { createScriptURL: () => workerURL });

class Unusable extends Error {}

/** readPDF throws with a sentence if a file has no text, or more than maxLength characters. A worker parses it, so that a faulty file cannot hang the page. */
export async function readPDF(file: File, maxLength: number): Promise<string> {
  const data = await file.arrayBuffer();
  const port = new Worker(policy?.createScriptURL('') ?? workerURL, { type: 'module' });
  let timer: ReturnType<typeof setTimeout> | undefined;
  const givenUp = new Promise<never>((_, reject) => {
    timer = setTimeout(() => reject(new Unusable(`was not read within ${patienceSeconds} s. Attach fewer pages.`)), 1000 * patienceSeconds);
    port.addEventListener('error', () => reject(new Unusable('could not be read, because the PDF reader did not start. Reload the page, or paste the text.')));
  });
  try {
    const { promise } = getDocument({ data, worker: PDFWorker.create({ port, verbosity: 0 }), verbosity: 0, disableFontFace: true, useWasm: false });
    return await Promise.race([promise.then((pdf) => textOf(pdf, maxLength)), givenUp]);
  } catch (err) {
    throw new Error(`${file.name} ${problemOf(err as Error)}`, { cause: err });
  } finally {
    clearTimeout(timer);
    port.terminate();
  }
}

function problemOf(err: Error): string {
  if (err instanceof Unusable) return err.message;
  return err.name === 'PasswordException' ? 'needs a password. Save a copy without one, or paste its text.' : 'is damaged, or no PDF.';
}

/** textOf numbers the pages, and marks those without text so that the model does not take them for blank. */
async function textOf(pdf: PDFDocumentProxy, maxLength: number): Promise<string> {
  let all = '';
  let hasText = false;
  for (let number = 1; number <= pdf.numPages; number++) {
    const { items } = await (await pdf.getPage(number)).getTextContent();
    const text = items.map((item) => ('str' in item ? item.str + (item.hasEOL ? '\n' : '') : '')).join('').trim();
    hasText ||= text !== '';
    all += text === '' ? `[Page ${number} has no readable text]\n\n` : `[Page ${number}]\n${text}\n\n`;
    if (all.length > maxLength) throw new Unusable(`has more than ${bytes(maxLength)} of text, the limit, by page ${count(number)} of ${count(pdf.numPages)}. Attach fewer pages.`);
  }
  if (!hasText) throw new Unusable('has no readable text, so it may be a scan. Run text recognition (OCR) on it, or give its pages as images to a vision model.');
  return all.trimEnd();
}
