import { computed } from '@preact/signals';
import type { JSX } from 'preact';
import { nodes } from '../lib/cluster';
import { residentsOf, type Bar } from '../lib/memory';

const colours = 6; // see .resident-N

const loaded = computed(() => [...new Set(nodes.value.flatMap((node) => residentsOf(node)?.residents?.map(({ name }) => name) ?? []))].toSorted());

/** colourOf is the class that gives a model the same colour on all machines. */
export function colourOf(model: string): string {
  return `resident-${loaded.value.indexOf(model) % colours}`;
}

export function MemoryBar({ bar }: { bar: Bar }): JSX.Element {
  return (
    <div class="memory-bar" aria-hidden="true">
      {bar.parts.map(({ resident: { name, kind }, share }, i) => (
        <span key={i} class={`${colourOf(name)}${kind === 'stage' ? ' striped' : ''}`} style={{ width: `${100 * share}%` }} title={name} />
      ))}
    </div>
  );
}
