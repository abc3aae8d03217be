import { useSignal } from '@preact/signals';
import { useLayoutEffect, useRef } from 'preact/hooks';
import { Files } from './Files';
import { sends } from './keys';
import type { TextFile } from './types';

interface Props {
  label: string;
  done: string; // what its button says
  hint?: string;
  text: string;
  files?: TextFile[];
  onDone: (text: string, files?: TextFile[]) => void;
  onCancel: () => void;
}

/** Editor changes the words of a message in its place. */
export function Editor({ label, done, hint, text, files = [], onDone, onCancel }: Props) {
  const area = useRef<HTMLTextAreaElement>(null);
  const left = useSignal(files);
  useLayoutEffect(() => area.current?.focus(), []);
  const end = () => {
    const changed = area.current?.value.trim() ?? '';
    if (changed !== '' || left.value.length > 0) onDone(changed, left.value.length > 0 ? left.value : undefined);
  };
  const onKeyDown = (event: KeyboardEvent) => {
    if (event.key === 'Escape') {
      event.stopPropagation();
      onCancel();
    } else if (sends(event)) {
      event.preventDefault();
      end();
    }
  };
  return (
    <div class="editor">
      <Files files={left.value} onRemove={(file) => (left.value = left.value.filter((other) => other !== file))} />
      <textarea ref={area} aria-label={label} defaultValue={text} onKeyDown={onKeyDown} />
      {hint && <p class="hint">{hint}</p>}
      <div class="row end">
        <button type="button" class="button" onClick={onCancel}>
          Cancel
        </button>
        <button type="button" class="button primary" onClick={end}>
          {done}
        </button>
      </div>
    </div>
  );
}
