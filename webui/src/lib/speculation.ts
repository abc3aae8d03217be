import type { ModelStatus } from './status';

/** Fewer guessed tokens say nothing about how well speculation works. */
const enoughGuesses = 100;

function acceptance(drafted: number, accepted: number): string {
  return drafted >= enoughGuesses ? `${Math.round((100 * accepted) / drafted)}\u00a0% of guessed tokens were right` : '';
}

/** runtimeOf names a loaded model's engine and speculation; '' for a node that reports neither. */
export function runtimeOf({ engine, speculation }: ModelStatus): string {
  const facts = [engine && `engine: ${engine}`];
  if (speculation) {
    const { enabled, draft_model, reason, draft_tokens, draft_tokens_accepted } = speculation;
    facts.push(`speculation: ${enabled ? draft_model || 'n-grams' : 'off'}${reason ? ` (${reason})` : ''}`, acceptance(draft_tokens, draft_tokens_accepted));
  }
  return facts.filter(Boolean).join(' · ');
}
