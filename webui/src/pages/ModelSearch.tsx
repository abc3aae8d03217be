import { useSignal } from '@preact/signals';
import type { VNode } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import { getJSON, toFailure } from '../lib/api';
import { count, plural } from '../lib/format';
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

type Context = { inTurn: (work: () => Promise<void>) => void } & Actions;

/** useVerdict reads the fit of a model, again after a pull. */
function useVerdict(ref: string, { inTurn, pulling }: Context): Verdict | null {
  const verdict = useSignal<Verdict | null>(null);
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
  return verdict.value;
}

function Fit({ verdict }: { verdict: Verdict | null }): VNode {
  return <span class={verdict?.fits === false ? 'hint misfit' : 'hint'}>{verdict?.summary ?? 'Checking the fit…'}</span>;
}

function Get({ model, verdict, pulling, pull }: { model: string; verdict: Verdict | null } & Actions): VNode {
  return verdict?.installed ? <span class="badge on">downloaded</span> : <PullButton name={model} busy={pulling(model)} onClick={() => pull(model)} />;
}

/** Result shows a repository's preferred quantization, and the others on demand. */
function Result({ repository: { model, downloads, gated, quantizations }, ...context }: { repository: Repository } & Context): VNode {
  const [preferred, ...others] = quantizations;
  const ref = preferred ? `${model}:${preferred}` : model;
  const verdict = useVerdict(ref, context);
  const open = useSignal(false);
  return (
    <li>
      <div class="on-node">
        <p class="wrap">
          <strong>{ref.replace(/^hf\.co\//, '')}</strong>
          <Fit verdict={verdict} />
          <span class="hint">
            {count(downloads)} downloads last month{gated && ' · gated: needs HF_TOKEN on the machine'}
          </span>
        </p>
        <Get model={ref} verdict={verdict} {...context} />
      </div>
      {others.length > 0 && (
        <details class="quantizations" onToggle={(event) => (open.value = event.currentTarget.open)}>
          <summary>{plural(others.length, 'other quantization')}</summary>
          {open.value && others.map((name) => <Quantization key={name} name={name} model={`${model}:${name}`} {...context} />)}
        </details>
      )}
    </li>
  );
}

function Quantization({ name, model, ...context }: { name: string; model: string } & Context): VNode {
  const verdict = useVerdict(model, context);
  return (
    <div class="on-node">
      <p class="wrap">
        <strong>{name}</strong>
        <Fit verdict={verdict} />
      </p>
      <Get model={model} verdict={verdict} {...context} />
    </div>
  );
}
