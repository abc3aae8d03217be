import type { JSX } from 'preact';

/** Sentence shows a node's text, in which commands stand between backticks. */
export function Sentence({ text }: { text: string }): JSX.Element {
  return <>{text.split('`').map((part, i) => (i % 2 === 1 ? <code key={i}>{part}</code> : part))}</>;
}
