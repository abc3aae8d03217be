// Requests that change a node's models. Only the Models page loads this module.

import { call, getJSON, toFailure } from './api';
import { at } from './nodes';
import { readLines } from './sse';

export interface PullProgress {
  status: string;
  total?: number;
  completed?: number;
}

/** pullModel lets a node download a model, or copy it from another node, and reports each step; it throws ApiError, or the abort of signal. If the page is closed, the node goes on, and then does giveModel with others and later. */
export async function pullModel(node: string, name: string, others: readonly string[], later: boolean, signal: AbortSignal, progress: (step: PullProgress) => void, route = at(node, '/api/pull')): Promise<void> {
  const spread = others.length > 0 || later ? { nodes: others, all: later } : {};
  const response = await call(route, { json: { model: name, stream: true, ...spread }, signal });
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

/** cancelPull ends a node's pull. It is no failure if none is running, or if an older node, whose pulls end with their request, lacks the route. */
export async function cancelPull(node: string, name: string): Promise<void> {
  await call(at(node, '/api/pull'), { method: 'DELETE', json: { model: name } }).catch((err: unknown) => {
    const ended = [404, 405].includes(toFailure(err).status);
    if (!ended) throw err;
  });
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
  await call(at(node, '/api/delete?local'), { method: 'DELETE', json: { model: name } });
}

export async function setLoaded(node: string, name: string, loaded: boolean): Promise<void> {
  await call(at(node, '/admin/models/load'), { json: { model: name, loaded } });
}

/** deleteEverywhere returns what is left to say of single nodes: failures, and those that are away. */
export async function deleteEverywhere(name: string): Promise<string[]> {
  const results = await getJSON<{ node: string; error?: string; warning?: string }[] | null>('/admin/cluster/withdraw', { json: { model: name } });
  return results?.flatMap(({ node, error, warning }) => warning ?? (error ? `${name} stays on ${node}: ${error}` : [])) ?? [];
}

export async function setDefaultModel(name: string): Promise<void> {
  await call('/admin/cluster/settings', { json: { name: 'default_model', value: name } });
}

/** createVariant names a model with settings of its own. Empty ones are inherited. */
export async function createVariant(name: string, from: string, system: string, numbers: Record<string, string>): Promise<void> {
  const given = Object.entries(numbers).filter(([, text]) => text !== '');
  const parameters = Object.fromEntries(given.map(([key, text]) => [key, Number(text)]));
  await call('/api/create', { json: { model: name, from, system, parameters, stream: false } });
}
