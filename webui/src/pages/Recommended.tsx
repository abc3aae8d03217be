import { useSignal } from '@preact/signals';
import type { VNode } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import { getJSON } from '../lib/api';
import type { Estimate } from '../lib/recommend';
import { Icon } from '../ui/Icon';
import { Sentence } from '../ui/Sentence';

interface Report {
  models: Estimate[];
  notes: string[];
}

interface Props {
  unfolded: boolean; // at first
  inputs: string; // the list is read again when this changes
  pulling: (model: Estimate) => boolean;
  pull: (model: Estimate) => void;
}

/** Recommended lists the best models that the cluster can run. */
export function Recommended({ unfolded, inputs, pulling, pull }: Props): VNode | null {
  const report = useSignal<Report | null>(null);
  const open = useRef(unfolded);
  useEffect(() => {
    const controller = new AbortController();
    // The page shows the failures of its other requests, which have the same causes.
    getJSON<Report>('/admin/recommend', { background: true, signal: controller.signal }).then((read) => (report.value = read), () => undefined);
    return () => controller.abort();
  }, [inputs]);
  if (report.value === null) return null;
  const { models, notes } = report.value;
  return (
    <details class="card recommended" open={open.current}>
      <summary>Recommended models</summary>
      <ul class="holders">
        {models.map((model) => (
          <li key={model.model + model.purpose}>
            <div class="on-node">
              <p class="wrap">
                <strong>{model.purpose}</strong>
                {model.model}
                <span class="hint">{model.summary}</span>
              </p>
              {model.installed ? <span class="badge on">downloaded</span> : <PullButton name={model.model} busy={pulling(model)} onClick={() => pull(model)} />}
            </div>
          </li>
        ))}
      </ul>
      <p class="hint">
        <Sentence text={notes.join(' ')} />
      </p>
    </details>
  );
}

export function PullButton({ name, busy, primary, onClick }: { name: string; busy?: boolean; primary?: boolean; onClick: () => void }): VNode {
  const label = busy ? 'Pulling…' : 'Pull';
  return (
    <button type="button" class={primary ? 'button primary' : 'button'} disabled={busy} onClick={onClick} aria-label={`${label} ${name}`}>
      <Icon name="download" /> {label}
    </button>
  );
}
