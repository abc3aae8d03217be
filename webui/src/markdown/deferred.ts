import { signal } from '@preact/signals';
import { useEffect } from 'preact/hooks';
import type { Markdown } from './Markdown';

const renderer = signal<typeof Markdown | null>(null);

/** useMarkdown loads the renderer with the first response. It returns null until then, or if loading failed: show plain text. */
export function useMarkdown(): typeof Markdown | null {
  useEffect(() => {
    if (renderer.value === null) import('./Markdown').then((module) => (renderer.value = module.Markdown), console.error);
  }, []);
  return renderer.value;
}
