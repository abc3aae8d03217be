// Text files, PDFs and images that are given along with a question.

import type { Signal } from '@preact/signals';
import { bytes } from '../lib/format';
import type { Turn } from './complete';
import { isImage, readImage } from './images';
import type { TextFile } from './types';

/** Longest file that is read, in bytes: some hundred thousand tokens. */
export const maxFileBytes = 1024 * 1024;
/** Largest PDF that is opened. Its text has the limit of a text file. */
const maxPDFBytes = 32 * 1024 * 1024;
/** Most files of one question. */
const maxFiles = 20;
/** Bytes of text that make about one token. */
const bytesPerToken = 4;

/** readTextFile throws with a sentence if a file is no text, or too long. */
async function readTextFile(file: File): Promise<TextFile> {
  if (file.type === 'application/pdf' || /\.pdf$/i.test(file.name)) return { name: file.name, text: await textOfPDF(file) };
  if (file.size > maxFileBytes) throw new Error(`${file.name} is larger than ${bytes(maxFileBytes)}, the limit for text.`);
  const data = await file.arrayBuffer();
  try {
    const text = new TextDecoder('utf-8', { fatal: true }).decode(data);
    if (!text.includes('\0')) return { name: file.name, text };
  } catch {
    // Not UTF-8: told below.
  }
  throw new Error(`${file.name} is not plain text, a PDF or a supported image. Export an Office file as a PDF, or paste its text.`);
}

async function textOfPDF(file: File): Promise<string> {
  if (file.size > maxPDFBytes) throw new Error(`${file.name} is larger than ${bytes(maxPDFBytes)}, the limit for a PDF. Attach fewer pages.`);
  const reader = await import('./pdf').catch(() => null);
  if (reader === null) throw new Error(`${file.name} was not read, because the PDF reader could not be loaded. Reload the page.`);
  return reader.readPDF(file, maxFileBytes);
}

export function aboutTokens(files: readonly TextFile[]): number {
  return Math.round(files.reduce((sum, { text }) => sum + text.length, 0) / bytesPerToken);
}

/** addFiles reads files and puts them beside those that are there; a text file of the same name is replaced. */
export async function addFiles(to: Signal<readonly TextFile[]>, fault: Signal<string | null>, files: Iterable<File>): Promise<void> {
  fault.value = null;
  for (const file of [...files]) { // a browser empties its list when the field is cleared
    try {
      const read: TextFile = isImage(file) ? { name: file.name, text: '', image: await readImage(file) } : await readTextFile(file);
      // Browsers give every pasted image the same name.
      const others = to.value.filter(({ name, image }) => name !== read.name || image !== read.image);
      if (others.length >= maxFiles) throw new Error(`${maxFiles} files can be attached to a message.`);
      to.value = [...others, read];
    } catch (err) {
      fault.value = (err as Error).message;
    }
  }
}

/** withFiles is what the model reads: the files first, so that another question about them begins the same. */
export function withFiles(text: string, files: readonly TextFile[] = []): string {
  const blocks = files.filter(({ image }) => !image).map((file) => {
    // The fence is longer than any inside.
    const fence = '`'.repeat(Math.max(3, ...(file.text.match(/`+/g) ?? []).map((ticks) => ticks.length + 1)));
    return `File ${file.name}:\n${fence}\n${file.text.replace(/\n$/, '')}\n${fence}\n\n`;
  });
  return blocks.join('') + text;
}

/** contentOf is a user message for the API. Images come first, so that an edited question reuses their cached prefix. */
export function contentOf(question: string, files: readonly TextFile[] = []): Turn['content'] {
  const text = withFiles(question, files);
  const images = files.flatMap(({ image }) => (image ? [{ type: 'image_url' as const, image_url: { url: image } }] : []));
  if (images.length === 0) return text;
  return text === '' ? images : [...images, { type: 'text', text }];
}
