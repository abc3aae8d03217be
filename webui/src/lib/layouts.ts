// The trial of a model's layouts, as `tandem bench --layouts` runs it.

import { ApiError, call, getJSON } from './api';
import { readEvents } from './sse';

export interface Rates {
  decode_rate?: number;
  prefill_rate?: number;
}

export interface LayoutRow {
  layout: string;
  devices: string[] | null;
  copy_bytes?: number;
  predicted?: Rates;
  measured?: Rates;
  turn_seconds?: number;
  problem?: string;
  kept?: boolean;
}

export interface LayoutReport {
  model: string;
  runs_on?: string;
  expected_seconds?: number;
  layouts?: LayoutRow[];
  step?: string;
  share: number;
  outcome?: string;
  interrupted?: boolean;
}

export interface TrialPlan {
  route: string; // to the machine that serves the model
  report: LayoutReport;
}

const route = '/admin/bench/layouts';

/** planTrial says what a trial would do, and changes nothing. */
export async function planTrial(model: string): Promise<TrialPlan> {
  const ask = (at: string): Promise<LayoutReport> => getJSON<LayoutReport>(`${at}?model=${encodeURIComponent(model)}`);
  const report = await ask(route);
  if (!report.runs_on) return { route, report };
  const there = `/admin/nodes/${encodeURIComponent(report.runs_on)}${route}`;
  return { route: there, report: await ask(there) };
}

/** runTrial yields each report, of which the last has the outcome. Aborting ends the trial. */
export async function* runTrial(plan: TrialPlan, signal: AbortSignal): AsyncGenerator<LayoutReport> {
  const response = await call(plan.route, { json: { model: plan.report.model }, signal });
  let report: LayoutReport | undefined;
  if (response.body) {
    for await (const event of readEvents(response.body)) {
      report = JSON.parse(event.data) as LayoutReport;
      yield report;
    }
  }
  if (!report?.outcome) throw new ApiError({ status: 0, message: 'The trial ended early. The model keeps its layout.' });
}
