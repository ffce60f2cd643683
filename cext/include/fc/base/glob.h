/* fc/base/glob.h - patterns as Redis has them (KEYS, SCAN MATCH, PSUBSCRIBE, CONFIG GET).
 *
 * '*' any bytes, '?' one, "[a-c]" one of these, "[^a-c]" none of these, '\' takes the next byte as it is. A '[' without
 * its
 * ']' ends with the pattern.
 *
 * Time is at most pattern times text, whatever the pattern: only the last '*' is ever tried again.
 * Thread and process safety: pure.
 */
#ifndef FC_BASE_GLOB_H
#define FC_BASE_GLOB_H

#include "fc/base/base.h"

bool fc_glob(fc_slice pattern, fc_slice text, bool any_case);

#endif
