// One streamed chat completion.

import { ApiError, call, errorFields } from '../lib/api';
import { readEvents } from '../lib/sse';
import type { Params } from './types';

/** A node that writes nothing sends a comment every 10 s; after three that are missing it is lost. */
const silentSeconds = 30;

export interface Turn {
  role: 'system' | 'user' | 'assistant';
  content: string | ({ type: 'text'; text: string } | { type: 'image_url'; image_url: { url: string } })[];
}

export interface CompletionRequest {
  model: string;
  turns: Turn[];
  params: Params;
}

/** What the response headers tell before the first piece. */
export interface Opening {
  requestId?: string;
  warning?: string;
}

export interface Usage {
  promptTokens: number;
  cachedTokens?: number;
  completionTokens: number;
}

export interface CompletionEnd {
  finish?: string;
  usage?: Usage;
}

export interface CompletionListener {
  opened(opening: Opening): void;
  waiting(status: string): void;
  noticed(notice: string): void;
  piece(content: string, reasoning: string): void;
}

/**
 * complete streams one answer to the listener. It throws ApiError for a
 * refusal, an error event, or a stream that ends without a finish reason;
 * pieces that came before stay with the listener. Aborting the signal closes
 * the connection, which makes the node free the request's slot.
 */
export async function complete(request: CompletionRequest, signal: AbortSignal, listener: CompletionListener): Promise<CompletionEnd> {
  const response = await call('/v1/chat/completions', { json: requestBody(request), signal });
  listener.opened(opening(response.headers));
  const end: CompletionEnd = {};
  if (response.body === null) throw cut();
  try {
    for await (const event of readEvents(response.body, silentSeconds)) {
      if (event.data === '[DONE]') break;
      readChunk(event.data, end, listener);
    }
  } catch (err) {
    if (err instanceof ApiError || signal.aborted) throw err;
    throw cut();
  }
  if (end.finish === undefined) throw cut();
  return end;
}

function requestBody({ model, turns, params }: CompletionRequest): unknown {
  const { system, ...rest } = params;
  const messages = system ? [{ role: 'system', content: system }, ...turns] : turns;
  return { model, messages, stream: true, stream_options: { include_usage: true }, return_progress: true, ...rest };
}

function opening(headers: Headers): Opening {
  const get = (name: string) => headers.get(name) ?? undefined;
  return { requestId: get('X-Tandem-Request-Id'), warning: get('X-Tandem-Warning') };
}

interface Chunk {
  error?: unknown;
  status?: string;
  notice?: string;
  headers?: Record<string, string>; // of a stream that began before the request was placed
  choices?: { delta?: { content?: string | null; reasoning_content?: string | null }; finish_reason?: string | null }[];
  usage?: { prompt_tokens: number; completion_tokens: number; prompt_tokens_details?: { cached_tokens?: number } | null } | null;
}

function readChunk(data: string, end: CompletionEnd, listener: CompletionListener): void {
  const chunk = parseChunk(data);
  if (chunk.error) throw new ApiError({ status: 200, message: 'The machine reported an error.', ...errorFields(chunk) });
  if (chunk.status) listener.waiting(chunk.status);
  if (chunk.notice) listener.noticed(chunk.notice);
  if (chunk.headers) listener.opened(opening(new Headers(chunk.headers)));
  const choice = chunk.choices?.[0];
  const content = choice?.delta?.content ?? '';
  const reasoning = choice?.delta?.reasoning_content ?? '';
  if (content !== '' || reasoning !== '') listener.piece(content, reasoning);
  if (choice?.finish_reason) end.finish = choice.finish_reason;
  if (chunk.usage) {
    end.usage = {
      promptTokens: chunk.usage.prompt_tokens,
      cachedTokens: chunk.usage.prompt_tokens_details?.cached_tokens,
      completionTokens: chunk.usage.completion_tokens,
    };
  }
}

function parseChunk(data: string): Chunk {
  try {
    return JSON.parse(data) as Chunk;
  } catch {
    throw new ApiError({ status: 200, code: 'bad_event', message: 'The machine sent an event that is not JSON.' });
  }
}

function cut(): ApiError {
  return new ApiError({ status: 0, code: 'stream_cut', message: 'The connection ended before the response was complete.' });
}
