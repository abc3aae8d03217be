// Requests that change a node's models. Only the Models page loads this module.

import { call } from './api';
import { at } from './nodes';
import { readLines } from './sse';

export interface PullProgress {
  status: string;
  total?: number;
  completed?: number;
}

/** pullModel lets a node download a model, or copy it from another node, and reports each step; it throws ApiError, or the abort of signal. */
export async function pullModel(node: string, name: string, signal: AbortSignal, progress: (step: PullProgress) => void): Promise<void> {
  const response = await call(at(node, '/api/pull'), { json: { model: name, stream: true }, signal });
  if (response.body === null) return;
  let last = '';
  for await (const line of readLines(response.body)) {
    const step = line as PullProgress & { error?: string };
    if (step.error) throw new Error(step.error);
    last = step.status;
    progress(step);
  }
  if (last !== 'success') throw new Error('The download ended before it was complete. Pull again to resume.');
}

/** giveModel lets a node give a model that it has pulled to others, with later also to those that join some day. It reports each that has ended; without a node, what those who are not there will lack. */
export async function giveModel(from: string, name: string, nodes: readonly string[], later: boolean, signal: AbortSignal, ended: (node: string, failure?: string) => void): Promise<void> {
  const response = await call(at(from, '/admin/cluster/spread'), { json: { model: name, nodes, all: later, stream: true }, signal });
  if (response.body === null) return;
  for await (const line of readLines(response.body)) {
    const { id, error, warning } = line as { id?: string; error?: string; warning?: string };
    if (id) ended(id, error);
    else if (warning) ended('', warning);
    else if (error) throw new Error(error);
  }
}

export async function deleteModel(node: string, name: string): Promise<void> {
  await call(at(node, '/api/delete'), { method: 'DELETE', json: { model: name } });
}

export async function setLoaded(node: string, name: string, loaded: boolean): Promise<void> {
  await call(at(node, '/admin/models/load'), { json: { model: name, loaded } });
}
