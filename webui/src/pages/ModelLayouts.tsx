import { useSignal } from '@preact/signals';
import type { VNode } from 'preact';
import { useEffect, useRef } from 'preact/hooks';
import { toFailure } from '../lib/api';
import { bytes, count, plural, seconds } from '../lib/format';
import { type LayoutReport, type LayoutRow, type TrialPlan, planTrial, runTrial } from '../lib/layouts';
import { announce } from '../ui/announce';
import { CopyButton } from '../ui/CopyButton';
import { Table } from '../ui/Table';

/** ModelLayouts says what a trial of a model's layouts would do, runs it, and shows its table. Closing it ends the trial. */
export function ModelLayouts({ name }: { name: string }): VNode {
  const plan = useSignal<TrialPlan | null>(null);
  const report = useSignal<LayoutReport | null>(null);
  const running = useSignal(false);
  const failure = useSignal<string | null>(null);
  const abort = useRef<AbortController | null>(null);
  useEffect(() => {
    planTrial(name).then(
      (planned) => (plan.value = planned),
      (err: unknown) => (failure.value = toFailure(err).message),
    );
    return () => abort.current?.abort();
  }, [name]);

  const start = async (planned: TrialPlan): Promise<void> => {
    const { signal } = (abort.current = new AbortController());
    running.value = true;
    failure.value = null;
    try {
      for await (const next of runTrial(planned, signal)) report.value = next;
      announce(report.value?.outcome ?? '');
    } catch (err) {
      report.value = null;
      if (!signal.aborted) failure.value = toFailure(err).message;
    }
    running.value = false;
  };

  const planned = plan.value;
  const rows = report.value?.layouts ?? planned?.report.layouts ?? [];
  const outcome = report.value?.outcome;
  return (
    <section class="variant" aria-label={`Layouts of ${name}`}>
      {planned && <p class="hint wrap">{outcome ?? inWords(planned.report)}</p>}
      {!planned && !failure.value && <p class="hint">Asking the machines…</p>}
      {rows.length > 0 && <Table caption="Tokens/s, predicted / measured" columns={['Layout', 'Decode', 'Prefill', 'Turn']} rows={rows.map(cells)} />}
      {running.value && (
        <>
          <progress aria-label={`Trial of ${name}`} max={1} value={report.value?.share ?? 0} />
          <p class="hint wrap">{report.value?.step ?? 'starting'}</p>
        </>
      )}
      {planned && (
        <div class="row">
          <button type="button" class={running.value || outcome ? 'button' : 'button primary'} onClick={() => (running.value ? abort.current?.abort() : void start(planned))}>
            {running.value ? 'Stop' : outcome ? 'Measure again' : 'Start'}
          </button>
          {outcome && <CopyButton text={JSON.stringify(report.value, null, 1)} label="Copy the report" />}
        </div>
      )}
      {failure.value && (
        <p class="note bad" role="alert">
          {failure.value}
        </p>
      )}
    </section>
  );
}

function inWords({ layouts = [], expected_seconds: expected = 0 }: LayoutReport): string {
  const copied = layouts.reduce((sum, row) => sum + (row.copy_bytes ?? 0), 0);
  const copies = copied > 0 ? `copies up to ${bytes(copied)} to other machines` : 'copies nothing';
  return `Measuring ${plural(layouts.length, 'layout')} takes about ${seconds(Math.max(expected, 1))}, at most ten minutes, and ${copies}. The fastest stays. A request ends the trial, and the model then keeps its layout.`;
}

const rate = (tokens?: number): string => (!tokens ? '–' : tokens < 100 ? tokens.toFixed(1) : count(Math.round(tokens)));

function cells(row: LayoutRow): (string | VNode)[] {
  const pair = (key: 'decode_rate' | 'prefill_rate'): string => `${rate(row.predicted?.[key])} / ${rate(row.measured?.[key])}`;
  const heading = (
    <span class="wrap">
      {row.layout} {row.kept && <span class="badge">in use</span>}
      {row.problem && <span class="hint misfit"> {row.problem}</span>}
    </span>
  );
  return [heading, pair('decode_rate'), pair('prefill_rate'), row.turn_seconds ? seconds(row.turn_seconds) : '–'];
}
