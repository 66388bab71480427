// Tracks which steps and folds of a log are expanded, and which line to scroll to.

import { useMemo, useRef, useState } from "../components.js";
import { getDefaultOpenSections, locateLine } from "./sections.js";

/**
 * Return `{isOpen, openFolds, target, toggle, toggleFold, reveal}` for a log's sections. The user's choices take
 * precedence. A live log is fully expanded and stays so when the job finishes, so that readers keep their place. A fold
 * that was still unclosed when its step failed contains the cause, so it is expanded too.
 */
export function useExpansion(sections, log) {
  const [overrides, setOverrides] = useState(new Map()); // keyed by section key, or by a fold's first line
  const [target, setTarget] = useState(null);
  const wasLive = useRef(false);
  const liveFolds = useRef(new Set());
  const isRunning = log.isLoaded && !log.isComplete;
  wasLive.current ||= isRunning;
  const folds = sections.flatMap((section) => section.folds);
  if (isRunning) for (const fold of folds) if (fold.to === log.total) liveFolds.current.add(fold.from);

  const openByDefault = wasLive.current ? sections : getDefaultOpenSections(sections);
  const isOpen = (section) => section.to > 0 && (overrides.get(section.key) ?? openByDefault.includes(section));
  const openFolds = useMemo(() => {
    const failed = sections.filter((section) => section.status === "failure").map((section) => section.to);
    const isOpenByDefault = (fold) => liveFolds.current.has(fold.from) || failed.includes(fold.to);
    return new Set(folds.filter((fold) => overrides.get(`fold ${fold.from}`) ?? isOpenByDefault(fold)).map((fold) => fold.from));
  }, [overrides, sections]);
  const override = (...entries) => setOverrides(new Map([...overrides, ...entries]));
  return {
    isOpen, openFolds, target,
    toggle: (section) => override([section.key, !isOpen(section)]),
    toggleFold: (fold) => override([`fold ${fold.from}`, !openFolds.has(fold.from)]),
    reveal: (line) => {
      const { section, folds: closed } = locateLine(line, sections);
      if (!section) return;
      override([section.key, true], ...closed.map((fold) => [`fold ${fold.from}`, true]));
      setTarget({ line, isReached: false });
    },
  };
}
