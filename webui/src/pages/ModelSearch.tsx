import { useSignal } from '@preact/signals';
import type { VNode } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import { getJSON, toFailure } from '../lib/api';
import { count } from '../lib/format';
import type { Estimate } from '../lib/recommend';
import { PullButton } from './Recommended';

/** Repository is a result of POST /admin/models/search. */
interface Repository {
  model: string;
  downloads: number;
  gated: boolean;
  quantizations: string[]; // the preferred one first
}

type Verdict = Partial<Estimate> & { summary: string };

interface Actions {
  pulling: (model: string) => boolean;
  pull: (model: string) => void;
}

/** readFit asks whether a model fits. A failure is the verdict's summary. */
export function readFit(model: string, signal?: AbortSignal): Promise<Verdict> {
  return getJSON<Estimate>('/admin/models/fit', { json: { model }, signal }).catch((err: unknown) => ({ summary: toFailure(err).message, fits: false }));
}

/** ModelSearch lists the most downloaded GGUF repositories for a query, each with its fit. */
export function ModelSearch({ query, ...actions }: { query: string } & Actions): VNode {
  const found = useSignal<Repository[] | string | null>(null); // a string is a failure
  // A header has several megabytes, so they are read in turn.
  const turn = useRef<Promise<unknown>>(Promise.resolve());
  const inTurn = (work: () => Promise<void>): void => void (turn.current = turn.current.then(work));
  useEffect(() => {
    const controller = new AbortController();
    getJSON<{ models: Repository[] }>('/admin/models/search', { json: { query }, signal: controller.signal }).then(
      ({ models }) => (found.value = models),
      (err: unknown) => (found.value = toFailure(err).message),
    );
    return () => controller.abort();
  }, [query]);
  const list = found.value;
  if (typeof list === 'string') {
    return (
      <p class="note bad wrap" role="alert">
        {list}
      </p>
    );
  }
  return (
    <div class="results">
      <p class="hint wrap" role="status">
        {list === null ? 'Searching Hugging Face…' : list.length === 0 ? `Hugging Face has no GGUF model for “${query}”.` : `The most downloaded GGUF models for “${query}”:`}
      </p>
      <ul class="holders">
        {list?.map((repository) => (
          <Result key={repository.model} repository={repository} inTurn={inTurn} {...actions} />
        ))}
      </ul>
    </div>
  );
}

function Result({ repository: { model, downloads, gated, quantizations }, inTurn, pulling, pull }: { repository: Repository; inTurn: (work: () => Promise<void>) => void } & Actions): VNode {
  const quantization = useSignal(quantizations[0]);
  const verdict = useSignal<Verdict | null>(null);
  const ref = quantization.value ? `${model}:${quantization.value}` : model;
  const busy = pulling(ref);
  useEffect(() => {
    if (busy) return;
    const controller = new AbortController();
    const { signal } = controller;
    verdict.value = null;
    inTurn(async () => {
      const read = await readFit(ref, signal);
      if (!signal.aborted) verdict.value = read;
    });
    return () => controller.abort();
  }, [ref, busy]);
  return (
    <li>
      <div class="on-node">
        <p class="wrap">
          <strong>{model.replace(/^hf\.co\//, '')}</strong>
          <span class={verdict.value?.fits === false ? 'hint misfit' : 'hint'}>{verdict.value?.summary ?? 'Checking the fit…'}</span>
          <span class="hint">
            {count(downloads)} downloads last month{gated && ' · gated: needs HF_TOKEN on the machine'}
          </span>
        </p>
        <div class="row">
          {quantizations.length > 1 && (
            <select aria-label={`Quantization of ${model}`} value={quantization.value} onChange={(event) => (quantization.value = event.currentTarget.value)}>
              {quantizations.map((name) => (
                <option key={name}>{name}</option>
              ))}
            </select>
          )}
          {verdict.value?.installed ? <span class="badge on">downloaded</span> : <PullButton name={ref} busy={busy} onClick={() => pull(ref)} />}
        </div>
      </div>
    </li>
  );
}
