import { bytes } from '../lib/format';
import { Icon } from '../ui/Icon';
import type { TextFile } from './types';

/** Files lists what was given along with a question; onRemove makes each removable. */
export function Files({ files, onRemove }: { files: readonly TextFile[]; onRemove?: (file: TextFile) => void }) {
  if (files.length === 0) return null;
  return (
    <ul class="files" aria-label="Files">
      {files.map((file, i) => (
        <li key={i} class="file">
          {file.image ? (
            <img src={file.image} alt={file.name} title={file.name} />
          ) : (
            <>
              <Icon name="file" />
              <span class="clip" title={file.name}>
                {file.name}
              </span>
              <span class="hint">{bytes(file.text.length)}</span>
            </>
          )}
          {onRemove && (
            <button type="button" class="button icon-only quiet" aria-label={`Remove ${file.name}`} onClick={() => onRemove(file)}>
              <Icon name="close" />
            </button>
          )}
        </li>
      ))}
    </ul>
  );
}
